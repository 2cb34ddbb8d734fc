//! `PROGRAM --listen ADDRESS DIRECTORY [REDIS_URL]`: a site whose data is the file `text` in a directory. Without Redis it has no layer.
//!
//! Each execution of `GET /news` adds a line to the file `executions`. If the directory has a file `next`, that replaces the program
//! before its layer is built, as a deploy can.

use std::{
    env,
    fs::{self, File},
    io::Write,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use axum::{
    BoxError, Router,
    extract::State,
    routing::{MethodRouter, get},
};
use tokio::net::TcpListener;
use tower_singleflight::{SingleflightLayer, backend::Redis};

/// No request runs without Redis because the machine is busy.
const PATIENCE: Duration = Duration::from_secs(60);

type Directory = Arc<PathBuf>;

#[tokio::main(flavor = "current_thread")]
pub async fn serve(protect: fn(MethodRouter<Directory>) -> MethodRouter<Directory>) -> Result<(), BoxError> {
    let arguments: Vec<_> = env::args().collect();
    let [program, _, address, directory, redis @ ..] = &arguments[..] else { return Err("too few arguments".into()) };
    let directory = PathBuf::from(directory);
    if directory.join("next").exists() {
        fs::rename(directory.join("next"), program)?;
    }

    let app = Router::new().route("/report", protect(get(read))).route("/news", get(news).put(write));
    let mut app = app.with_state(Arc::new(directory));
    if let [url] = redis {
        let redis = Redis::builder("site").connect_timeout(PATIENCE).budget(PATIENCE).command_timeout(PATIENCE);
        app = app.layer(SingleflightLayer::new(redis.connect(url).await?, "site").ttl(Duration::from_secs(86_400)));
    }

    let listener = TcpListener::bind(address).await?;
    println!("listening on http://{0}\ntry: curl http://{0}/report", listener.local_addr()?);
    Ok(axum::serve(listener, app).await?)
}

async fn read(State(directory): State<Directory>) -> String {
    fs::read_to_string(directory.join("text")).expect("the test has written the file")
}

async fn news(directory: State<Directory>) -> String {
    let executions = File::options().create(true).append(true).open(directory.join("executions"));
    executions.and_then(|mut file| file.write_all(b"\n")).expect("the directory is writable");
    read(directory).await
}

async fn write(State(directory): State<Directory>, text: String) {
    fs::write(directory.join("text"), text).expect("the directory is writable");
}
