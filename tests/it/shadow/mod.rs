//! The modes "off" and "shadow".

mod group;
mod lag;
mod mismatches;
mod nested;
mod prediction;
mod rules;
mod untouched;

use axum::{Router, extract::Request};
use serde_json::Value;
use tokio::time::sleep;
use tower_singleflight::{Mode, SingleflightLayer, admin::LivePage, backend::Memory};

use crate::http::support::{get, millis, secs, send, text};

fn shadow(memory: &Memory) -> SingleflightLayer {
    SingleflightLayer::new(memory.clone(), "shop").ttl(secs(60)).mode(Mode::Shadow)
}

/// Reads a response as a client does, and lets the tasks beside it finish.
async fn read(app: &Router, request: Request) -> String {
    let text = text(send(app, request).await).await;
    sleep(millis(10)).await;
    text
}

/// Returns the data of the live page, for all replicas.
pub(crate) async fn page_data(memory: &Memory) -> Value {
    // The page reuses the reports of other replicas for a moment.
    sleep(secs(1)).await;
    let page = Router::new().fallback_service(LivePage::new(memory.clone()));
    serde_json::from_str(&text(send(&page, get("/?data")).await).await).unwrap()
}

/// A mismatch is reported once no invalidation has followed it, after twice the time of the handler.
async fn outwait_races() {
    sleep(secs(2)).await;
}

/// Returns the rows of the live page about shadow mode.
async fn findings(memory: &Memory) -> Vec<Value> {
    outwait_races().await;
    page_data(memory).await["shadow"].as_array().unwrap().clone()
}

/// Returns the only row.
async fn finding(memory: &Memory) -> Value {
    let [row] = <[Value; 1]>::try_from(findings(memory).await).unwrap();
    row
}
