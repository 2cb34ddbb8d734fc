//! Ten thousand waiting callers use std::{convert::Infallible, time::Duration};

use fakes::{
    forge::group_key,
    job::{Job, answers, assert_all, call, callers},
};

use crate::rig::{Server, replicas, until_followed};

/// Each of two replicas has a connection for commands and a subscription.
const CONNECTIONS: usize = 4;

mod long {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ten_thousand_callers_of_one_key_open_no_connection() {
        let server = Server::start();
        let groups = replicas(&server, 2, |group| group).await;
        let job = Job::held();
        assert_eq!(server.connections(), CONNECTIONS);
        let mut calls = callers(&groups[0], 5000, "key", &job);
        job.started(1).await;
        calls.extend(callers(&groups[1], 5000, "key", &job));
        until_followed(&server, &group_key("key"), 1).await;
        assert_eq!(server.connections(), CONNECTIONS);
        job.release();
        assert_all(&answers(calls).await, "run 1");
        assert_eq!(job.runs(), 1);
        assert_eq!(server.connections(), CONNECTIONS);
    }

    /// Each key has ten callers: five on the leading replica, and five on the other one.
    #[tokio::test(start_paused = true)]
    async fn ten_thousand_callers_of_a_thousand_keys_open_no_connection() {
        let server = Server::start();
        let groups = replicas(&server, 2, |group| group).await;
        let jobs: Vec<Job> = (0..1000).map(|_| Job::held()).collect();
        let name = |key: usize| format!("key {key}");
        let mut calls: Vec<_> = jobs.iter().map(|_| Vec::new()).collect();
        for batch in (0..jobs.len()).collect::<Vec<_>>().chunks(50) {
            for &key in batch {
                calls[key].push(call(&groups[key % 2], name(key), &jobs[key]));
            }
            for &key in batch {
                jobs[key].started(1).await;
                calls[key].extend(callers(&groups[key % 2], 4, name(key), &jobs[key]));
                calls[key].extend(callers(&groups[(key + 1) % 2], 5, name(key), &jobs[key]));
            }
            for &key in batch {
                until_followed(&server, &group_key(name(key)), 1).await;
            }
        }
        assert_eq!(server.connections(), CONNECTIONS);
        jobs.iter().for_each(Job::release);
        for calls in calls {
            let shared = answers(calls).await;
            assert_eq!(shared.len(), 10);
            assert_all(&shared, "run 1");
        }
        assert!(jobs.iter().all(|job| job.runs() == 1));
        assert_eq!(server.connections(), CONNECTIONS);
    }
}
