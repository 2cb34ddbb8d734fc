//! Purges of a tag and of everything in a real browser.

use axum::Router;
use tokio::net::TcpListener;
use tower_singleflight::{Group, admin::LivePage, backend::Redis};

use crate::support::{
    Proxy, Server,
    browser::Browser,
    calls::LONG,
    fleet::{APP, group, until},
    patient,
};

/// Serves the page of a replica, and returns its address.
async fn serve(redis: Redis) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/singleflight", listener.local_addr().unwrap());
    let page = Router::new().nest_service("/singleflight", LivePage::new(redis));
    tokio::spawn(async { axum::serve(listener, page).await });
    url
}

async fn stored(group: &Group<String>) -> [bool; 2] {
    [group.get("a").await.unwrap().is_some(), group.get("b").await.unwrap().is_some()]
}

/// Fails if one click, a double click or a key that is held down purges, or if a purge is lost while Redis does not answer.
#[tokio::test]
async fn page_purges_a_tag_and_everything_after_a_confirmation() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let values = group(patient(APP).connect(&server.url()).await.unwrap()).ttl(LONG).tags(|value| [value.clone()]);
    for value in ["a", "b"] {
        values.put(value, &value.to_owned()).await.unwrap();
    }
    let browser = Browser::start().await;
    browser.goto(&serve(patient(APP).connect(&proxy.url()).await.unwrap()).await).await;

    let tag = "#purge-tag button";
    browser.type_into("#tag", "a").await;
    browser.click(tag).await;
    browser.wait_until("document.querySelector('#purge-tag .sure')").await;
    let slips = "const button = document.querySelector('#purge-tag button');
        button.dispatchEvent(new MouseEvent('click', { detail: 2, bubbles: true, cancelable: true }));
        const held = new KeyboardEvent('keydown', { key: 'Enter', repeat: true, bubbles: true, cancelable: true });
        return button.classList.contains('sure') && !button.dispatchEvent(held)";
    assert_eq!(browser.execute(slips).await, true);
    assert_eq!(stored(&values).await, [true, true]);
    browser.click(tag).await;
    browser.wait_until("document.querySelector('#purge-tag [role=status]').textContent === 'Purged the tag a.'").await;
    assert_eq!(stored(&values).await, [false, true]);

    let result = "document.querySelector('#purge-everything [role=status]').textContent";
    browser.click("#purge-everything button").await;
    browser.type_into("#application", "another").await;
    browser.click("#purge-everything button").await;
    browser.wait_until(&format!("{result} === 'Not purged: this is not the name of the application.'")).await;
    assert_eq!(stored(&values).await, [false, true]);

    proxy.refuse(true);
    proxy.cut();
    browser.type_into("#application", APP).await;
    browser.click("#purge-everything button").await;
    browser.wait_until(&format!("{result}.startsWith('Pending: ')")).await;
    assert_eq!(stored(&values).await, [false, true]);
    proxy.refuse(false);
    until([false, false], async || stored(&values).await).await;
}
