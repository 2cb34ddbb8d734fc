//! The gRPC server in `docs/grpc-and-clients.md`.

use std::time::Duration;

use sqlx::{PgPool, postgres::PgConnectOptions, query, query_scalar};
use tonic::{
    Request, Response, Status,
    service::InterceptorLayer,
    transport::{self, Server, server::TcpIncoming},
};
use tower_singleflight::{CacheTags, GrpcSingleflightLayer, Identity, PurgeTags, backend::Redis};

// Your generated code, and your check of a token.
use super::{
    proto::{Price, Product, shop_server},
    tokens::{User, verify},
};

const GET_PRICE: &str = "/shop.Shop/GetPrice";
const GET_QUOTE: &str = "/shop.Shop/GetQuote";
const SET_PRICE: &str = "/shop.Shop/SetPrice";

/// `stop` completes at SIGTERM.
pub async fn serve(
    incoming: TcpIncoming,
    database: PgConnectOptions,
    redis: Redis,
    stop: impl Future<Output = ()>,
) -> Result<(), transport::Error> {
    // Only the methods that this names are shared among users.
    let identity = Identity::new().ignore_header("authorization").partition_by_extension(|call, user: &User| {
        Some(if call.uri.path() == GET_PRICE { "public".to_owned() } else { format!("user {}", user.name) })
    });
    let cache = GrpcSingleflightLayer::new(redis.clone(), "shop")
        .methods([GET_PRICE, GET_QUOTE])
        .writes([SET_PRICE])
        .identity(identity)
        .ttl(Duration::from_secs(600));

    // A deadline drops the handler but does not stop its query, so the database must end a query that hangs.
    let pool = PgPool::connect_lazy_with(database.options([("statement_timeout", "5s")]));
    let served = Server::builder()
        .layer(InterceptorLayer::new(authenticate))
        .layer(cache)
        .add_service(shop_server::ShopServer::new(Shop(pool)))
        .serve_with_incoming_shutdown(incoming, stop)
        .await;
    redis.drain(Duration::from_secs(20)).await;
    served
}

/// Runs outside the layer, and thus for hits too.
fn authenticate(mut call: Request<()>) -> Result<Request<()>, Status> {
    let token = call.metadata().get("authorization").and_then(|token| token.to_str().ok()?.strip_prefix("Bearer "));
    let user = token.and_then(verify).ok_or_else(|| Status::unauthenticated("invalid token"))?;
    call.extensions_mut().insert(user);
    Ok(call)
}

struct Shop(PgPool);

#[tonic::async_trait]
impl shop_server::Shop for Shop {
    /// Public: all users receive the same reply.
    async fn get_price(&self, call: Request<Product>) -> Result<Response<Price>, Status> {
        let id = call.get_ref().id;
        let select = query_scalar("SELECT cents FROM prices WHERE id = $1").bind(id);
        tagged(id, select.fetch_one(&self.0).await)
    }

    /// Personal: the price after the caller's discount.
    async fn get_quote(&self, call: Request<Product>) -> Result<Response<Price>, Status> {
        let id = call.get_ref().id;
        let select = query_scalar("SELECT cents - discount FROM prices, customers WHERE id = $1 AND name = $2");
        tagged(id, select.bind(id).bind(&user(&call)?.name).fetch_one(&self.0).await)
    }

    /// A write always reaches its handler, so it can check a permission there.
    async fn set_price(&self, call: Request<Price>) -> Result<Response<Price>, Status> {
        if !user(&call)?.is_staff {
            return Err(Status::permission_denied("only for staff"));
        }
        let Price { id, cents } = call.into_inner();
        let update = query("UPDATE products SET cents = $2 WHERE id = $1").bind(id).bind(cents);
        update.execute(&self.0).await.map_err(status)?;

        let mut reply = Response::new(Price { id, cents });
        reply.extensions_mut().insert(PurgeTags::new([format!("product:{id}")]));
        Ok(reply)
    }
}

fn user<T>(call: &Request<T>) -> Result<&User, Status> {
    call.extensions().get().ok_or_else(|| Status::unauthenticated("no user"))
}

fn tagged(id: i64, cents: sqlx::Result<i64>) -> Result<Response<Price>, Status> {
    let mut reply = Response::new(Price { id, cents: cents.map_err(status)? });
    reply.extensions_mut().insert(CacheTags::new([format!("product:{id}")]));
    Ok(reply)
}

/// A write that may have committed must fail with a server error, because a code such as `NOT_FOUND` invalidates nothing.
fn status(error: sqlx::Error) -> Status {
    match error {
        sqlx::Error::RowNotFound => Status::not_found("no such product"),
        _ => Status::unavailable("the database has failed"),
    }
}
