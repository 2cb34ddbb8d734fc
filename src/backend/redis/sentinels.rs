//! Finding the primary that Sentinels watch.

use std::{
    future::{Future, poll_fn},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_core::Stream;
use redis::{
    AsyncConnectionConfig, Client, ConnectionInfo, RedisResult,
    aio::{MultiplexedConnection, PubSub},
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    address::{Address, Host, Topology, scheme},
    background_task::BackgroundTask,
    error::Failure,
    majority::ask_all,
    reconnect::ConnectionEvents,
};
use crate::backend::ErrorKind;

/// The channel on which a Sentinel announces a new primary.
const SWITCHES: &str = "+switch-master";

/// The time after a switch in which some Sentinels may still name the old primary.
const SETTLING: Duration = Duration::from_secs(5);

/// The pause before another subscription to a Sentinel.
const PAUSE: Duration = Duration::from_secs(1);

/// The time between two questions about the primary, because an announcement can be lost.
const INTERVAL: Duration = Duration::from_secs(5);

/// The Sentinels of one primary.
#[derive(Debug)]
pub(super) struct Sentinels {
    group: Arc<Group>,
    _tasks: Vec<BackgroundTask>,
}

#[derive(Debug)]
struct Group {
    sentinels: Vec<Sentinel>,
    /// The name of the primary.
    name: String,
    /// The address to which the last connection was made.
    used: Mutex<Option<Host>>,
    /// The last primary that was replaced, and the time of the switch.
    retired: Mutex<Option<(Host, Instant)>>,
    events: ConnectionEvents,
}

#[derive(Clone, Debug)]
struct Sentinel {
    info: ConnectionInfo,
    timeout: Duration,
    /// The connection for questions, while it works.
    connection: Arc<Mutex<Option<MultiplexedConnection>>>,
}

impl Sentinels {
    /// Returns `None` if the address has no Sentinels. Reports each new primary to `events`. `info` has the settings of all
    /// connections.
    pub(super) fn new(
        address: &Address,
        info: &ConnectionInfo,
        timeout: Duration,
        events: &ConnectionEvents,
    ) -> Option<Self> {
        let Topology::Sentinel { primary } = &address.topology else { return None };
        let info = info.clone().set_redis_settings(info.redis_settings().clone().set_db(0));
        let sentinel = |host: &Host| Sentinel {
            info: info.clone().set_addr(host.like(info.addr())),
            timeout,
            connection: Arc::default(),
        };
        let group = Arc::new(Group {
            sentinels: address.hosts.iter().map(sentinel).collect(),
            name: primary.clone(),
            used: Mutex::default(),
            retired: Mutex::default(),
            events: events.clone(),
        });
        let mut tasks = Vec::new();
        for at in 0..group.sentinels.len() {
            let group = Arc::clone(&group);
            tasks.push(BackgroundTask::spawn(async move {
                loop {
                    // An error means that this Sentinel is away.
                    drop(group.announce(at).await);
                    sleep(PAUSE).await;
                }
            }));
        }
        let asked = Arc::clone(&group);
        tasks.push(BackgroundTask::spawn(async move {
            loop {
                sleep(INTERVAL).await;
                asked.check().await;
            }
        }));
        Some(Self { group, _tasks: tasks })
    }

    /// Returns the address of the primary, for a new connection.
    pub(super) async fn primary(&self) -> Result<Host, Failure> {
        let (group, name) = (&self.group, &self.group.name);
        let Some(primary) = group.primary().await? else {
            let message =
                format!("the sentinels watch no primary with the name {name:?}; correct the end of the redis address");
            return Err(Failure::new(ErrorKind::Config, message));
        };
        if group.is_retired(&primary) {
            let message = format!("the sentinels are replacing the redis primary {name:?}; try again in a moment");
            return Err(Failure::new(ErrorKind::Unavailable, message));
        }
        lock(&group.used).get_or_insert_with(|| primary.clone());
        group.switch(&primary);
        Ok(primary)
    }
}

impl Group {
    /// Returns the address that most Sentinels know, or `None` if they do not know the name.
    async fn primary(&self) -> Result<Option<Host>, Failure> {
        let mut questions = Vec::new();
        for sentinel in self.sentinels.clone() {
            let name = self.name.clone();
            // This task continues after the majority has answered, until its timeout. Otherwise the slowest Sentinel would be
            // cancelled while it connects, and would need a new connection for each question.
            let address = sentinel.info.addr().to_string();
            let question = tokio::spawn(async move { sentinel.primary(&name).await });
            questions.push(async move { question.await.unwrap_or_else(|_| Err(Failure::no_answer_from(&address))) });
        }
        ask_all(questions).await.expect("an address has at least one host")
    }

    /// Reports a switch if the Sentinels know another primary than the one in use.
    async fn check(&self) {
        if let Ok(Some(primary)) = self.primary().await
            && !self.is_retired(&primary)
        {
            self.switch(&primary);
        }
    }

    /// Returns true if this primary has just been replaced. Some Sentinels may still name it.
    fn is_retired(&self, primary: &Host) -> bool {
        lock(&self.retired).as_ref().is_some_and(|(host, since)| host == primary && since.elapsed() < SETTLING)
    }

    /// Reports a primary that is not the one in use. Several Sentinels announce it.
    fn switch(&self, primary: &Host) {
        let mut used = lock(&self.used);
        if let Some(used) = used.as_mut().filter(|used| *used != primary) {
            used.clone_from(primary);
            self.events.monitor.new_primary(&self.name, primary);
            self.events.switched.send_replace(());
        }
    }

    /// Reports the switches that this Sentinel announces, until the connection ends.
    async fn announce(&self, sentinel: usize) -> Result<(), Failure> {
        let mut messages = self.sentinels[sentinel].subscribe().await?.into_on_message();
        // It may have announced one before.
        self.check().await;
        while let Some(message) = poll_fn(|cx| Pin::new(&mut messages).poll_next(cx)).await {
            // The name of the primary, its old address, and the new one.
            let text = message.get_payload::<String>().unwrap_or_default();
            let parts: Vec<_> = text.split(' ').collect();
            let host = |name: &str, port: &str| Some(Host { name: name.to_owned(), port: port.parse().ok()? });
            if let [name, old, old_port, new, new_port] = parts[..]
                && name == self.name
                && let (Some(old), Some(new)) = (host(old, old_port), host(new, new_port))
            {
                *lock(&self.retired) = Some((old, Instant::now()));
                self.switch(&new);
            }
        }
        Ok(())
    }
}

impl Sentinel {
    /// Returns the address of the primary, or `None` if this Sentinel does not know it.
    async fn primary(&self, name: &str) -> Result<Option<Host>, Failure> {
        let mut ask = redis::cmd("SENTINEL");
        ask.arg("get-master-addr-by-name").arg(name);
        let answer = async {
            let kept = lock(&self.connection).clone();
            if let Some(mut connection) = kept
                && let Ok(answer) = ask.query_async(&mut connection).await
            {
                return Ok(answer);
            }
            let (_, mut connection) = self.connect().await?;
            let answer = ask.query_async::<Option<(String, u16)>>(&mut connection).await?;
            *lock(&self.connection) = Some(connection);
            Ok(answer)
        };
        let answer = self.within_timeout(answer).await.map_err(|failure| {
            lock(&self.connection).take();
            if !failure.message.contains("unknown command") {
                return failure;
            }
            let (address, scheme) = (self.info.addr(), scheme(self.info.addr()));
            let message =
                format!("redis at {address} is no sentinel; use {scheme}://{address}, or {scheme}-cluster://{address}");
            Failure::new(ErrorKind::Config, message)
        });
        Ok(answer?.map(|(name, port)| Host { name, port }))
    }

    async fn subscribe(&self) -> Result<PubSub, Failure> {
        let subscription = async {
            let mut subscription = self.connect().await?.0.get_async_pubsub().await?;
            subscription.subscribe(SWITCHES).await?;
            Ok(subscription)
        };
        self.within_timeout(subscription).await
    }

    /// Most Sentinels have no password. Others have that of the server.
    async fn connect(&self) -> RedisResult<(Client, MultiplexedConnection)> {
        // Only the limit of `within_timeout` applies. The defaults of the client are shorter.
        let config = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        let settings = redis::RedisConnectionInfo::default().set_skip_set_lib_name();
        let client = Client::open(self.info.clone().set_redis_settings(settings))?;
        let mut connection = client.get_multiplexed_async_connection_with_config(&config).await?;
        match redis::cmd("PING").query_async::<()>(&mut connection).await {
            Err(error) if error.code() == Some("NOAUTH") => {
                let client = Client::open(self.info.clone())?;
                let connection = client.get_multiplexed_async_connection_with_config(&config).await?;
                Ok((client, connection))
            }
            answer => answer.map(|()| (client, connection)),
        }
    }

    async fn within_timeout<T>(&self, exchange: impl Future<Output = RedisResult<T>>) -> Result<T, Failure> {
        let address = self.info.addr().to_string();
        match timeout(self.timeout, exchange).await {
            Ok(answer) => answer.map_err(|error| Failure::connecting(&address, error)),
            Err(_) => Err(Failure::no_answer_from(&address)),
        }
    }
}

fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}
