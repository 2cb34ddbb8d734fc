//! The Redis server of a handle, and the way to connect to it.

use std::{sync::Arc, time::Duration};

use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, ConnectionInfo, ProtocolVersion, RedisResult, Value,
    aio::{MultiplexedConnection, PubSub},
    io::tcp::socket2::TcpKeepalive,
};
use tokio::time::{Instant, timeout};

use super::{
    address::{Address, Host, Topology, scheme},
    credentials::CredentialSource,
    error::Failure,
    local::RedisSettings,
    reconnect::ConnectionEvents,
    sentinels::Sentinels,
};
use crate::{
    backend::ErrorKind,
    monitor::{BackendMonitor, ConnectionMonitor},
};

/// The idle time after which TCP keepalive probes detect a half-open socket.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// The time after which unacknowledged data closes a socket, on platforms that support it.
#[cfg(any(target_os = "android", target_os = "fuchsia", target_os = "linux"))]
const USER_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of commands that may wait to be written. The library's default of 50 stalls under load.
const PIPELINE: usize = 512;

/// A Redis server with its connection settings.
#[derive(Clone, Debug)]
pub(super) struct Endpoint {
    info: ConnectionInfo,
    sentinels: Option<Arc<Sentinels>>,
    credentials: Option<CredentialSource>,
    is_in_cluster: bool,
    /// Runs on each new connection for commands, before any read.
    restart_check: Cmd,
    /// Host and port, without user name and password.
    pub(super) address: Arc<str>,
    pub(super) connect_timeout: Duration,
    pub(super) command_timeout: Duration,
    pub(super) events: ConnectionEvents,
}

/// A client for one connection.
struct Access {
    client: Client,
    address: Arc<str>,
    /// The time at which the server may close the connection.
    ends: Option<Instant>,
}

/// A new connection, and the time at which its credentials end.
pub(super) type Opened<C> = (C, Option<Instant>);

impl Endpoint {
    /// Takes the server from `address`, and adapts the settings that this crate depends on.
    pub(super) fn new(
        address: &Address,
        credentials: Option<CredentialSource>,
        settings: &RedisSettings,
        monitor: BackendMonitor,
        restart_check: Cmd,
    ) -> Self {
        let info = address.info.clone();
        let mut tcp = info.tcp_settings().clone().set_nodelay(true);
        if tcp.keepalive().is_none() {
            tcp = tcp.set_keepalive(TcpKeepalive::new().with_time(KEEPALIVE));
        }
        #[cfg(any(target_os = "android", target_os = "fuchsia", target_os = "linux"))]
        if tcp.user_timeout().is_none() && !matches!(info.addr(), ConnectionAddr::Unix(_)) {
            tcp = tcp.set_user_timeout(USER_TIMEOUT);
        }
        // RESP2, because a RESP3 push message on a data connection can shift all later replies by one.
        // No `CLIENT SETINFO`, because a user with limited rights would need one more right for it.
        let redis = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP2).set_skip_set_lib_name();
        let RedisSettings { connect_timeout, command_timeout, .. } = *settings;
        let events = ConnectionEvents { monitor, ..ConnectionEvents::default() };
        let info = info.set_tcp_settings(tcp).set_redis_settings(redis);
        let sentinels = Sentinels::new(address, &info, connect_timeout, &events).map(Arc::new);
        let name = match &address.topology {
            Topology::Sentinel { primary } => format!("the primary {primary:?}"),
            Topology::Single | Topology::Cluster => info.addr().to_string(),
        };
        Self {
            info,
            sentinels,
            credentials,
            is_in_cluster: address.topology == Topology::Cluster,
            restart_check,
            address: name.into(),
            connect_timeout,
            command_timeout,
            events,
        }
    }

    /// Returns another server with the same settings.
    pub(super) fn at(&self, host: &Host) -> Self {
        let address = host.like(self.info.addr());
        Self {
            address: address.to_string().into(),
            info: self.info.clone().set_addr(address),
            events: self.events.for_other_server(),
            ..self.clone()
        }
    }

    /// Returns the monitor of a connection to this server.
    pub(super) fn monitor(&self, purpose: &'static str) -> ConnectionMonitor {
        self.events.monitor.connection(&self.address, purpose)
    }

    /// Finds the server, and asks the application for credentials.
    async fn access(&self) -> Result<Access, Failure> {
        let (mut info, mut address, mut ends) = (self.info.clone(), Arc::clone(&self.address), None);
        if let Some(sentinels) = &self.sentinels {
            let primary = sentinels.primary().await?.like(info.addr());
            address = primary.to_string().into();
            info = info.set_addr(primary);
        }
        if let Some(source) = &self.credentials {
            let asked = Instant::now();
            let credentials = timeout(self.connect_timeout, source.get()).await.map_err(|_| {
                let message = "the application did not return credentials for redis in time; \
                               fetch them earlier, or set a longer connect_timeout";
                Failure::new(ErrorKind::Unavailable, message)
            })??;
            ends = credentials.valid_for.and_then(|time| asked.checked_add(time));
            let settings = info.redis_settings().clone();
            info =
                info.set_redis_settings(settings.set_username(credentials.username).set_password(credentials.password));
        }
        let client = Client::open(info).map_err(|error| Failure::connecting(&address, error))?;
        Ok(Access { client, address, ends })
    }

    /// Makes a connection whose commands time out after `response_timeout`.
    pub(super) async fn connect(&self, response_timeout: Duration) -> Result<Opened<MultiplexedConnection>, Failure> {
        let Access { client, address, ends } = self.access().await?;
        // `connect_timeout` covers the first reply as well: the timeout of a command may be shorter.
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(self.connect_timeout))
            .set_response_timeout(None)
            .set_pipeline_buffer_size(PIPELINE);
        let connect = async {
            let mut connection = client.get_multiplexed_async_connection_with_config(&config).await?;
            // A hung server still accepts connections. Only a reply proves that it works.
            let mut checking = connection.clone();
            // The check is refused on a replica, and by a node of a cluster that does not have the purges.
            let (hello, pong, _) = tokio::join!(
                send(&connection, "HELLO"),
                send(&connection, "PING"),
                checking.send_packed_command(&self.restart_check),
            );
            connection.set_response_timeout(response_timeout);
            match (hello?, pong) {
                // A server with too many clients answers once and closes the connection.
                (Value::ServerError(error), Err(_)) => Err(error.into()),
                (hello, pong) => Ok((connection, hello, pong?)),
            }
        };
        match timeout(self.connect_timeout, connect).await {
            Ok(Ok((connection, hello, Value::SimpleString(_)))) => {
                self.check_role(&address, &hello).map(|()| (connection, ends))
            }
            Ok(Ok((_, _, Value::ServerError(error)))) => Err(Failure::connecting(&address, error.into())),
            Ok(Ok((_, _, value))) => Err(Failure::unexpected_reply(&value)),
            Ok(Err(error)) => Err(Failure::connecting(&address, error)),
            Err(_) => Err(Failure::no_answer_from(&address)),
        }
    }

    /// Fails if the server does not accept writes to all keys. `hello` is its reply to `HELLO`: pairs of a name and a value, or
    /// an error if the server is a proxy that does not know this command.
    fn check_role(&self, address: &str, hello: &Value) -> Result<(), Failure> {
        let Value::Array(fields) = hello else { return Ok(()) };
        let field = |name: &str| {
            fields.chunks_exact(2).find_map(|field| match field {
                [Value::BulkString(key), Value::BulkString(value)] if key == name.as_bytes() => Some(&value[..]),
                _ => None,
            })
        };
        let scheme = scheme(self.info.addr());
        let (kind, role) = match (field("mode"), field("role")) {
            (Some(b"sentinel"), _) => (
                ErrorKind::Config,
                format!(
                    "a sentinel; use {scheme}-sentinel://{address}/NAME, with the name of the primary that it watches"
                ),
            ),
            (Some(b"cluster"), _) if !self.is_in_cluster => {
                (ErrorKind::Config, format!("a node of a cluster; use {scheme}-cluster://{address}"))
            }
            // In a cluster, a replica names the primary of each slot.
            (_, Some(b"replica")) if !self.is_in_cluster => {
                (ErrorKind::Refused, "a read-only replica; use the address of its primary".to_owned())
            }
            _ => return Ok(()),
        };
        Err(Failure::new(kind, format!("redis at {address} is {role}")))
    }

    /// Makes a connection that receives the messages of these channels.
    pub(super) async fn subscribe(&self, channels: Vec<String>) -> Result<Opened<PubSub>, Failure> {
        let Access { client, address, ends } = self.access().await?;
        let subscribe = async {
            let mut subscription = client.get_async_pubsub().await?;
            subscription.subscribe(channels).await?;
            Ok((subscription, ends))
        };
        match timeout(self.connect_timeout, subscribe).await {
            Ok(subscribed) => subscribed.map_err(|error| Failure::connecting(&address, error)),
            Err(_) => Err(Failure::no_answer_from(&address)),
        }
    }
}

/// Sends `PING` and returns the reply.
pub(super) async fn ping(connection: &MultiplexedConnection) -> RedisResult<Value> {
    send(connection, "PING").await
}

async fn send(connection: &MultiplexedConnection, command: &str) -> RedisResult<Value> {
    connection.clone().send_packed_command(&redis::cmd(command)).await
}
