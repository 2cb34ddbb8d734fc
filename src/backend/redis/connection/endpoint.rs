//! The Redis server of a handle, and the way to connect to it.

use std::{
    fmt,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use redis::{
    Cmd, RedisConnectionInfo, RedisResult, Value,
    aio::{MultiplexedConnection, PubSub},
};
use tokio::time::Instant;

use super::{
    address::{Address, Host, Topology, scheme},
    dialer::Dialer,
    health::Health,
    link::Link,
    reconnect::ConnectionEvents,
};
use crate::{
    backend::{
        ErrorKind, patient_timeout,
        redis::{
            credentials::CredentialSource,
            error::{Failure, Redirect},
            local::RedisSettings,
            topology::sentinels::Sentinels,
        },
    },
    monitor::ConnectionMonitor,
    sync::lock,
};

/// A Redis server with its connection settings.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    dialer: Dialer,
    sentinels: Option<Arc<Sentinels>>,
    credentials: Option<CredentialSource>,
    is_in_cluster: bool,
    /// The address that a cluster has announced, which is the same for all replicas, whatever their `address_map` is.
    pub(crate) node: Option<Host>,
    /// Runs on each new connection for commands, before any read.
    pub(crate) restart_check: Cmd,
    /// Learns if the restart check is refused. A connection that only asks for the slots of a cluster has none.
    pub(crate) health: Weak<Health>,
    /// The server and the login of the last connection for commands.
    last_access: Arc<Mutex<Option<Access>>>,
    /// Host and port, without user name and password.
    pub(crate) address: Arc<str>,
    pub(crate) connect_timeout: Duration,
    pub(crate) command_timeout: Duration,
    pub(crate) events: ConnectionEvents,
}

/// The server and the login for one connection.
#[derive(Clone)]
struct Access {
    dialer: Dialer,
    login: RedisConnectionInfo,
    /// The time at which the server may close the connection.
    ends: Option<Instant>,
}

impl fmt::Debug for Access {
    /// Leaves out the login, which contains the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

/// A connection for commands. It works as long as its link exists.
pub(crate) type Commands = (MultiplexedConnection, Link);

/// A new connection, and the time at which its credentials end.
pub(crate) type Opened<C> = (C, Option<Instant>);

impl Endpoint {
    /// Returns the server of `address`, or for a cluster its first host.
    pub(crate) fn new(
        address: &Address,
        dialer: Dialer,
        credentials: Option<CredentialSource>,
        settings: &RedisSettings,
        events: ConnectionEvents,
        restart_check: Cmd,
    ) -> Self {
        let RedisSettings { connect_timeout, command_timeout, .. } = *settings;
        let sentinels = Sentinels::new(address, &dialer, credentials.as_ref(), connect_timeout, &events).map(Arc::new);
        let name = match &address.topology {
            Topology::Sentinel { primary } => format!("the primary {primary:?}"),
            Topology::Single | Topology::Cluster => dialer.address().to_string(),
        };
        Self {
            dialer,
            sentinels,
            credentials,
            is_in_cluster: address.topology == Topology::Cluster,
            node: None,
            restart_check,
            health: Weak::new(),
            last_access: Arc::default(),
            address: name.into(),
            connect_timeout,
            command_timeout,
            events,
        }
    }

    /// Returns another host in the address of a cluster.
    pub(crate) fn at_seed(&self, host: &Host) -> Self {
        self.with(self.dialer.to_seed(host))
    }

    /// Returns a node that the cluster has announced, possibly with a host name beside its address.
    pub(crate) fn at_announced(&self, host: &Host, hostname: Option<&str>) -> Self {
        Self { node: Some(host.clone()), ..self.with(self.dialer.to_announced(host, hostname)) }
    }

    fn with(&self, dialer: Dialer) -> Self {
        let address: Arc<str> = dialer.address().to_string().into();
        let events = self.events.for_node(Arc::clone(&address));
        Self { dialer, address, events, last_access: Arc::default(), ..self.clone() }
    }

    /// Returns the beginning of the scheme in the address: `rediss` with TLS.
    pub(crate) fn scheme(&self) -> &'static str {
        scheme(self.dialer.address())
    }

    /// Returns the monitor of a connection to this server.
    pub(crate) fn monitor(&self, purpose: &'static str) -> ConnectionMonitor {
        self.events.monitor.connection(&self.address, purpose)
    }

    /// Finds the server, and asks the application for credentials.
    async fn access(&self) -> Result<Access, Failure> {
        let dialer = match &self.sentinels {
            Some(sentinels) => self.dialer.to_announced(&sentinels.primary().await?, None),
            None => self.dialer.clone(),
        };

        let mut login = dialer.login().clone();
        let mut ends = None;
        if let Some(source) = &self.credentials {
            let asked = Instant::now();
            let credentials = source.get(self.connect_timeout).await?;
            ends = credentials.valid_for.and_then(|time| asked.checked_add(time));
            login = credentials.apply(login);
        }
        Ok(Access { dialer, login, ends })
    }

    /// Makes another connection like the last one, without reporting anything. It needs no help from the runtime of the handle unless the
    /// login has expired.
    pub(crate) async fn connect_again(&self) -> Option<Commands> {
        let open = async |Access { dialer, login, .. }: Access| {
            let commands = dialer.commands(&login).await.ok()?;
            matches!(ping(&commands.0).await, Ok(Value::SimpleString(_))).then_some(commands)
        };
        let last = lock(&self.last_access).clone()?;
        match open(last).await {
            None if self.credentials.is_some() => open(self.access().await.ok()?).await,
            opened => opened,
        }
    }

    /// Makes a connection for commands. They have no time limit.
    pub(crate) async fn connect(&self) -> Result<Opened<Commands>, Failure> {
        let access = self.access().await?;
        let Access { dialer, login, ends } = access.clone();
        let address = dialer.address().to_string();
        let connect = async {
            let failed = |error| Failure::connecting(&address, error);
            let (connection, link) = dialer.commands(&login).await.map_err(failed)?;

            // A hung server still accepts connections. Only a reply proves that it works.
            match ping(&connection).await.map_err(failed)? {
                Value::SimpleString(_) => {}
                Value::ServerError(error) => return Err(failed(error.into())),
                value => return Err(Failure::unexpected_reply(&value)),
            }

            let mut checking = connection.clone();
            let (hello, checked) =
                tokio::join!(send(&connection, "HELLO"), checking.send_packed_command(&self.restart_check));
            self.check_role(&address, &hello.map_err(|_| closed_after_ping(&address))?)?;
            let checked = checked.and_then(Value::extract_error).map_err(Failure::of_command);
            if let (Err(refusal), Some(health)) = (self.finish_restart_check(&address, checked), self.health.upgrade())
            {
                health.set_unchecked(refusal);
            }

            *lock(&self.last_access) = Some(access);
            Ok(((connection, link), ends))
        };
        patient_timeout(self.connect_timeout, connect).await.unwrap_or_else(|| Err(Failure::no_answer_from(&address)))
    }

    /// Logs what the restart check has found, and returns the id of the server. Fails if the check has not run, and must be retried.
    pub(crate) fn finish_restart_check(&self, address: &str, reply: Result<Value, Failure>) -> Result<String, Failure> {
        let reply = match reply {
            Ok(reply) => reply,
            // This node of a cluster does not have the purges.
            Err(Failure { redirect: Some(Redirect::Moved(_) | Redirect::Ask(_)), .. }) => return Ok(String::new()),
            Err(failure) if failure.is_for_unassigned_slot() => return Ok(String::new()),
            Err(failure) => {
                self.events.purge_source.forget();
                return Err(failure);
            }
        };

        let (has_purged, policy, id): (bool, String, String) =
            redis::from_redis_value_ref(&reply).map_err(|_| Failure::unexpected_reply(&reply))?;
        if has_purged {
            self.events.monitor.restarted(address);
        }
        if !policy.is_empty() {
            self.events.monitor.evicts(address, &policy);
        }
        self.events.purge_source.meet(&id);
        Ok(id)
    }

    /// Fails if the server does not accept writes to all keys. `hello` is its reply to `HELLO`: pairs of a name and a value, or
    /// an error if the server is a proxy that does not know this command.
    fn check_role(&self, address: &str, hello: &Value) -> Result<(), Failure> {
        let Value::Array(fields) = hello else { return Ok(()) };
        let field = |name: &str| {
            fields.as_chunks().0.iter().find_map(|field| match field {
                [Value::BulkString(key), Value::BulkString(value)] if key == name.as_bytes() => Some(&value[..]),
                _ => None,
            })
        };

        let scheme = self.scheme();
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
    pub(crate) async fn subscribe(&self, channels: Vec<String>) -> Result<Opened<PubSub>, Failure> {
        let Access { dialer, login, ends } = self.access().await?;
        let address = dialer.address().to_string();
        let subscribe = async {
            let mut subscription = dialer.messages(&login).await?;
            subscription.subscribe(channels).await?;
            Ok((subscription, ends))
        };
        match patient_timeout(self.connect_timeout, subscribe).await {
            Some(subscribed) => subscribed.map_err(|error| Failure::connecting(&address, error)),
            None => Err(Failure::no_answer_from(&address)),
        }
    }
}

/// A server that lacks a command answers with an error. Proxies close the connection instead.
fn closed_after_ping(address: &str) -> Failure {
    let message = format!(
        "cannot connect to redis at {address}: it answered PING and closed the connection upon the next commands; if it is a \
         proxy without pub/sub such as twemproxy, connect to a server behind it"
    );
    Failure::new(ErrorKind::Unavailable, message)
}

/// Sends `PING` and returns the reply.
pub(crate) async fn ping(connection: &MultiplexedConnection) -> RedisResult<Value> {
    send(connection, "PING").await
}

async fn send(connection: &MultiplexedConnection, command: &str) -> RedisResult<Value> {
    connection.clone().send_packed_command(&redis::cmd(command)).await
}
