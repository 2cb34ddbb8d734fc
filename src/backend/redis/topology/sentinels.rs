//! Finding the primary that Sentinels watch.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_core::Stream;
use redis::{
    RedisConnectionInfo, RedisError, RedisResult,
    aio::{MultiplexedConnection, PubSub},
};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::majority::ask_all;
use crate::{
    backend::{
        ErrorKind, patient_timeout,
        redis::{
            connection::{
                address::{Address, Host, Topology, scheme},
                dialer::Dialer,
                link::Link,
                reconnect::ConnectionEvents,
            },
            credentials::{CredentialSource, Credentials},
            error::Failure,
        },
    },
    sync::lock,
};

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
pub(crate) struct Sentinels {
    group: Arc<Group>,
    _tasks: Vec<AbortOnDropHandle<()>>,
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
    dialer: Dialer,
    /// The login that is only for Sentinels.
    login: Option<Credentials>,
    /// The function that returns the login of the servers.
    credentials: Option<CredentialSource>,
    timeout: Duration,
    /// The connection for questions, while it works.
    connection: Arc<Mutex<Option<Connection>>>,
}

type Connection = (MultiplexedConnection, Arc<Link>);

impl Sentinels {
    /// Returns `None` if the address has no Sentinels. Reports each new primary to `events`.
    pub(crate) fn new(
        address: &Address,
        dialer: &Dialer,
        credentials: Option<&CredentialSource>,
        timeout: Duration,
        events: &ConnectionEvents,
    ) -> Option<Self> {
        let Topology::Sentinel { primary } = &address.topology else { return None };
        let sentinel = |host: &Host| Sentinel {
            dialer: dialer.to_seed(host),
            login: address.sentinel_login.clone(),
            credentials: credentials.cloned(),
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
            tasks.push(AbortOnDropHandle::new(tokio::spawn(async move {
                loop {
                    // An error means that this Sentinel is away.
                    drop(group.announce(at).await);
                    sleep(PAUSE).await;
                }
            })));
        }

        let asked = Arc::clone(&group);
        tasks.push(AbortOnDropHandle::new(tokio::spawn(async move {
            loop {
                sleep(INTERVAL).await;
                asked.check().await;
            }
        })));
        Some(Self { group, _tasks: tasks })
    }

    /// Returns the address of the primary, for a new connection.
    pub(crate) async fn primary(&self) -> Result<Host, Failure> {
        let group = &self.group;
        let name = &self.group.name;
        let primary = group.primary().await?;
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
    /// Returns the address that most of the Sentinels give that know the name.
    async fn primary(&self) -> Result<Host, Failure> {
        let mut questions = Vec::new();
        for sentinel in self.sentinels.clone() {
            let name = self.name.clone();
            // This task continues after the majority has answered, until its timeout. Otherwise the slowest Sentinel would be
            // cancelled while it connects, and would need a new connection for each question.
            let address = sentinel.address();
            let question = tokio::spawn(async move { sentinel.primary(&name).await });
            questions.push(async move { question.await.unwrap_or_else(|_| Err(Failure::no_answer_from(&address))) });
        }
        ask_all(questions).await.expect("an address has at least one host")
    }

    /// Reports a switch if the Sentinels know another primary than the one in use.
    async fn check(&self) {
        if let Ok(primary) = self.primary().await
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
    fn address(&self) -> String {
        self.dialer.address().to_string()
    }

    /// Returns the address of the primary. Fails if this Sentinel does not know it.
    async fn primary(&self, name: &str) -> Result<Host, Failure> {
        let mut ask = redis::cmd("SENTINEL");
        ask.arg("get-master-addr-by-name").arg(name);
        let answer = async {
            let kept = lock(&self.connection).clone();
            if let Some((mut connection, _link)) = kept
                && let Ok(answer) = ask.query_async(&mut connection).await
            {
                return Ok(answer);
            }

            let (_, (mut connection, link)) = self.connect().await?;
            let answer = ask.query_async::<Option<(String, u16)>>(&mut connection).await;
            *lock(&self.connection) = Some((connection, link));
            answer.map_err(|error| self.failure(error))
        };

        let answer = self.within_timeout(answer).await.inspect_err(|_| drop(lock(&self.connection).take()))?;

        answer.map(|(name, port)| Host { name, port }).ok_or_else(|| {
            let message =
                format!("the sentinels watch no primary with the name {name:?}; correct the end of the redis address");
            Failure::new(ErrorKind::Config, message)
        })
    }

    async fn subscribe(&self) -> Result<PubSub, Failure> {
        self.within_timeout(async {
            let (login, _) = self.connect().await?;
            let mut subscription = self.dialer.messages(&login).await.map_err(|error| self.failure(error))?;
            subscription.subscribe(SWITCHES).await.map_err(|error| self.failure(error))?;
            Ok(subscription)
        })
        .await
    }

    /// Returns a connection with its login. Most Sentinels need none. Unless they have their own, others receive that of the servers.
    async fn connect(&self) -> Result<(RedisConnectionInfo, Connection), Failure> {
        let anonymous = RedisConnectionInfo::default().set_skip_set_lib_name();
        let mut login = self.login.as_ref().map_or(anonymous.clone(), |login| login.apply(anonymous.clone()));
        let mut connection = self.log_in(&login).await;

        if connection.as_ref().is_err_and(|error| error.code() == Some("NOAUTH")) {
            login = match &self.credentials {
                Some(source) => source.get(self.timeout).await?.apply(anonymous),
                None => self.dialer.login().clone().set_db(0),
            };
            connection = self.log_in(&login).await;
        }
        Ok((login, connection.map_err(|error| self.failure(error))?))
    }

    async fn log_in(&self, login: &RedisConnectionInfo) -> RedisResult<Connection> {
        let (mut connection, link) = self.dialer.commands(login).await?;
        redis::cmd("PING").exec_async(&mut connection).await?;
        Ok((connection, Arc::new(link)))
    }

    fn failure(&self, error: RedisError) -> Failure {
        let address = self.address();
        let scheme = scheme(self.dialer.address());
        let message = if error.kind() == redis::ErrorKind::AuthenticationFailed || error.code() == Some("NOAUTH") {
            format!(
                "the sentinel at {address} refused the login; if it is not that of the servers, end the redis address with \
                 ?sentinel_username=NAME&sentinel_password=PASSWORD, or only the password for `requirepass`"
            )
        } else if error.to_string().contains("unknown command") {
            format!("redis at {address} is no sentinel; use {scheme}://{address}, or {scheme}-cluster://{address}")
        } else {
            return Failure::connecting(&address, error);
        };
        Failure::new(ErrorKind::Config, message)
    }

    async fn within_timeout<T>(&self, round_trip: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        patient_timeout(self.timeout, round_trip).await.unwrap_or_else(|| Err(Failure::no_answer_from(&self.address())))
    }
}
