//! Opens connections to one server: over TCP, TLS or a socket.
//!
//! The client library does that too, but it can verify a certificate only by the address, and tells nothing about a connection until a command
//! fails. So it connects by itself only where the TLS settings are its own, as in a `redis::Client` of the application.

use std::{fmt, io, net::IpAddr, pin::Pin, sync::Arc};

use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, ProtocolVersion, RedisConnectionInfo, RedisResult,
    aio::{AsyncStream, MultiplexedConnection, PubSub},
    io::tcp::{
        TcpSettings,
        socket2::{SockRef, TcpKeepalive},
    },
};
use tokio::{
    net::{TcpStream, lookup_host},
    task::JoinSet,
    time::Duration,
};

use super::{
    address::{Address, Host},
    link::Link,
    tls::Tls,
};

/// The idle time after which TCP keepalive probes detect a half-open socket.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// The time after which unacknowledged data closes a socket, on platforms that support it.
#[cfg(any(target_os = "android", target_os = "fuchsia", target_os = "linux"))]
const USER_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of commands that may wait to be written. The library's default of 50 stalls under load.
const PIPELINE: usize = 512;

/// The function of the application that translates the addresses that servers announce.
#[derive(Clone)]
pub(crate) struct AddressMap(pub(crate) Arc<MapAddress>);

type MapAddress = dyn Fn(&str, u16) -> (String, u16) + Send + Sync;

/// Opens streams in place of the operating system.
#[cfg(feature = "__simulation")]
#[derive(Clone)]
pub(crate) struct SimulatedNetwork(pub(crate) Arc<dyn Fn() -> io::Result<Stream> + Send + Sync>);

type Stream = Pin<Box<dyn AsyncStream + Send>>;

/// The way to one server.
#[derive(Clone, Debug)]
pub(crate) struct Dialer {
    info: ConnectionInfo,
    tls: Option<Tls>,
    /// The names of which the server's certificate needs one, the most likely first.
    names: Vec<String>,
    /// The hosts in the address of the handle.
    seeds: Arc<[Host]>,
    map: Option<AddressMap>,
    #[cfg(feature = "__simulation")]
    simulated: Option<SimulatedNetwork>,
}

impl Dialer {
    /// Returns the way to the first host of `address`, with the settings that this crate depends on.
    pub(crate) fn new(address: &Address, tls: Option<Tls>, map: Option<AddressMap>) -> Self {
        let info = address.info.clone();
        let mut tcp = info.tcp_settings().clone().set_nodelay(true);
        if tcp.keepalive().is_none() {
            tcp = tcp.set_keepalive(TcpKeepalive::new().with_time(KEEPALIVE));
        }
        #[cfg(any(target_os = "android", target_os = "fuchsia", target_os = "linux"))]
        if tcp.user_timeout().is_none() {
            tcp = tcp.set_user_timeout(USER_TIMEOUT);
        }

        // RESP2, because a RESP3 push message on a data connection can shift all later replies by one.
        // No `CLIENT SETINFO`, because a user with limited permissions would need one more for it.
        let mut redis = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP2).set_skip_set_lib_name();
        // Without a password the client library does not log in, and would run as `default`. A user with `nopass` accepts any.
        if redis.password().is_none() && redis.username().is_some_and(|user| !matches!(user, "" | "default")) {
            redis = redis.set_password("");
        }

        let info = info.set_tcp_settings(tcp).set_redis_settings(redis);
        let names = address.hosts.iter().take(1).map(|host| host.name.clone()).collect();
        Self {
            info,
            tls,
            names,
            seeds: address.hosts.clone().into(),
            map,
            #[cfg(feature = "__simulation")]
            simulated: None,
        }
    }

    #[cfg(feature = "__simulation")]
    pub(crate) fn on(self, simulated: Option<SimulatedNetwork>) -> Self {
        Self { simulated, ..self }
    }

    /// Returns the way to a host in the address of the handle.
    pub(crate) fn to_seed(&self, host: &Host) -> Self {
        let info = self.info.clone().set_addr(host.like(self.info.addr()));
        Self { info, names: vec![host.name.clone()], ..self.clone() }
    }

    /// Returns the way to a server that a cluster or a Sentinel has announced, possibly with a host name beside its address.
    ///
    /// Managed services announce IP addresses, and have a certificate for the name that they give their users.
    pub(crate) fn to_announced(&self, host: &Host, hostname: Option<&str>) -> Self {
        let mapped = self.map.as_ref().map_or_else(
            || host.clone(),
            |map| {
                let (name, port) = map.0(&host.name, host.port);
                Host { name, port }
            },
        );

        let is_ip = |name: &str| name.parse::<IpAddr>().is_ok();
        let seeds = self.seeds.iter().map(|seed| &*seed.name).filter(|name| !is_ip(name));
        let mut names: Vec<String> = Vec::new();
        for name in hostname.into_iter().chain([&*host.name, &*mapped.name]).chain(seeds) {
            if !names.iter().any(|known| known == name) {
                names.push(name.to_owned());
            }
        }
        names.sort_by_key(|name| is_ip(name));
        Self { names, ..self.to_seed(&mapped) }
    }

    pub(crate) fn address(&self) -> &ConnectionAddr {
        self.info.addr()
    }

    /// Returns the user, password and database in the address of the handle.
    pub(crate) fn login(&self) -> &RedisConnectionInfo {
        self.info.redis_settings()
    }

    /// Opens a connection for commands. Neither this nor its commands have a time limit.
    pub(crate) async fn commands(&self, login: &RedisConnectionInfo) -> RedisResult<(MultiplexedConnection, Link)> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(None)
            .set_response_timeout(None)
            .set_pipeline_buffer_size(PIPELINE);
        let Some(stream) = self.stream().await? else {
            return Ok((self.client(login)?.get_multiplexed_async_connection_with_config(&config).await?, Link::new()));
        };

        let mut link = Link::new();
        let (connection, driver) = MultiplexedConnection::new_with_config(login, link.observe(stream), config).await?;
        link.drive(driver);
        Ok((connection, link))
    }

    /// Opens a connection for messages. It has no time limit.
    pub(crate) async fn messages(&self, login: &RedisConnectionInfo) -> RedisResult<PubSub> {
        match self.stream().await? {
            Some(stream) => PubSub::new(login, stream).await,
            None => self.client(login)?.get_async_pubsub().await,
        }
    }

    fn client(&self, login: &RedisConnectionInfo) -> RedisResult<Client> {
        Client::open(self.info.clone().set_redis_settings(login.clone()))
    }

    /// Returns `None` if the client library must connect.
    async fn stream(&self) -> io::Result<Option<Stream>> {
        #[cfg(feature = "__simulation")]
        if let Some(SimulatedNetwork(connect)) = &self.simulated {
            return connect().map(Some);
        }

        let settings = self.info.tcp_settings();
        Ok(Some(match (self.info.addr(), &self.tls) {
            (ConnectionAddr::Tcp(host, port), _) => Box::pin(tcp(host, *port, settings).await?),
            (ConnectionAddr::TcpTls { host, port, .. }, Some(tls)) => {
                Box::pin(tls.connect(&self.names, || tcp(host, *port, settings)).await?)
            }
            #[cfg(unix)]
            (ConnectionAddr::Unix(path), _) => Box::pin(tokio::net::UnixStream::connect(path).await?),
            _ => return Ok(None),
        }))
    }
}

/// Connects to all addresses of a host concurrently, because one that does not answer would use up the time limit.
async fn tcp(host: &str, port: u16, settings: &TcpSettings) -> io::Result<TcpStream> {
    let mut attempts: JoinSet<_> = lookup_host((host, port)).await?.map(TcpStream::connect).collect();
    let mut connected = Err(io::Error::other("the host has no address"));
    while connected.is_err()
        && let Some(attempt) = attempts.join_next().await
    {
        connected = attempt?;
    }

    let stream = connected?;
    stream.set_nodelay(settings.nodelay())?;
    let socket = SockRef::from(&stream);
    if let Some(keepalive) = settings.keepalive() {
        socket.set_tcp_keepalive(keepalive)?;
    }
    #[cfg(any(target_os = "android", target_os = "fuchsia", target_os = "linux"))]
    socket.set_tcp_user_timeout(settings.user_timeout())?;
    Ok(stream)
}

impl fmt::Debug for AddressMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AddressMap")
    }
}

#[cfg(feature = "__simulation")]
impl fmt::Debug for SimulatedNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimulatedNetwork")
    }
}
