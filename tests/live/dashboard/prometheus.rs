//! A private Prometheus on a free port.

use std::{
    env, fs,
    io::{self, BufRead, BufReader, ErrorKind},
    path::PathBuf,
    process::{Child, Command, Stdio},
    thread,
    time::{Instant, SystemTime},
};

use reqwest::Url;
use serde_json::Value;
use tokio::time::sleep;

use crate::support::{PATIENCE, fleet::MS};

/// A `prometheus` that reads its targets five times per second. Dropping it ends the process.
pub struct Prometheus {
    process: Child,
    dir: PathBuf,
    place: String,
}

impl Prometheus {
    /// Starts a server for these targets, with the alert rules of the example.
    pub async fn start(targets: &[&str]) -> Self {
        let dir = env::temp_dir().join(format!("singleflight-prometheus-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("the directory for temporary files is writable");
        // JSON is also YAML.
        let config = serde_json::json!({
            "global": { "scrape_interval": "200ms", "scrape_timeout": "200ms", "evaluation_interval": "200ms" },
            "rule_files": [super::ALERTS],
            "scrape_configs": [{ "job_name": "shop", "static_configs": [{ "targets": targets }] }],
        });
        fs::write(dir.join("prometheus.yml"), config.to_string()).expect("the directory is writable");
        let spawned = Command::new("prometheus")
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address=127.0.0.1:0"])
            .current_dir(&dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn();
        let mut process = match spawned {
            Ok(process) => process,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                panic!(
                    "prometheus is missing: run `./test servers`, which installs it, or `apt-get install prometheus`"
                )
            }
            Err(error) => panic!("prometheus cannot be started: {error}"),
        };
        let mut log = BufReader::new(process.stderr.take().expect("its errors are piped"));
        let mut server = Self { process, dir, place: String::new() };
        let mut line = String::new();
        while !line.contains("Server is ready to receive web requests") {
            if line.contains("Listening on") {
                let address = line.split("address=").nth(1).expect("the line contains the address");
                server.place = address.split_whitespace().next().expect("the address is not empty").to_owned();
            }
            assert!(!line.contains("level=error"), "{line}");
            line.clear();
            assert!(log.read_line(&mut line).is_ok_and(|read| read > 0), "prometheus ended before it was ready");
        }
        // Reads the further log, so that the server never blocks on it.
        thread::spawn(move || io::copy(&mut log, &mut io::sink()));
        server
    }

    /// Calls the HTTP API, and returns the field `data` of the response.
    pub async fn api(&self, path: &str, query: &[(&str, &str)]) -> Value {
        let url = format!("http://{}/api/v1/{path}", self.place);
        let url = Url::parse_with_params(&url, query).expect("the address is well-formed");
        let response =
            reqwest::get(url).await.expect("prometheus responds").bytes().await.expect("it responds completely");
        let mut response: Value = serde_json::from_slice(&response).expect("JSON");
        assert_eq!(response["status"], "success", "{query:?}: {response}");
        response["data"].take()
    }

    /// Returns the current value of an expression, or `None` if there is no data.
    pub async fn value(&self, expression: &str) -> Option<f64> {
        let data = self.api("query", &[("query", expression)]).await;
        let series = data["result"].as_array().expect("a list of series");
        assert!(series.len() < 2, "{expression} has several values: {data}");
        series.first().map(|series| number(&series["value"]))
    }

    /// Waits until an expression has this value.
    pub async fn until(&self, expression: &str, value: f64) {
        let start = Instant::now();
        loop {
            let current = self.value(expression).await;
            if current == Some(value) {
                return;
            }
            assert!(start.elapsed() < PATIENCE, "{expression} is {current:?} instead of {value}");
            sleep(100 * MS).await;
        }
    }

    /// Returns all values of an expression since `start`, in seconds since 1970. Undefined quantiles and ratios are left out.
    pub async fn values_since(&self, start: f64, expression: &str) -> Vec<f64> {
        let (start, end) = (start.to_string(), now().to_string());
        let range = [("query", expression), ("start", &*start), ("end", &*end), ("step", "0.2")];
        let data = self.api("query_range", &range).await;
        let series = data["result"].as_array().expect("a list of series").iter();
        let values = series.flat_map(|series| series["values"].as_array().expect("a list of values"));
        values.map(number).filter(|value| value.is_finite()).collect()
    }
}

/// Returns the time in seconds since 1970.
pub fn now() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("the clock is set").as_secs_f64()
}

/// Returns the value of a pair of time and value.
fn number(pair: &Value) -> f64 {
    pair[1].as_str().expect("a value is a text").parse().expect("a value is a number")
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = fs::remove_dir_all(&self.dir);
    }
}
