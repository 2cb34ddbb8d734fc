use axum::{
    Router,
    extract::Request,
    http::{HeaderMap, StatusCode},
    middleware::map_request,
};
use tower_singleflight::{Identity, SingleflightLayer};

/// Replace this with your own type for a signed-in user.
#[derive(Clone)]
pub struct User(pub String);

/// The handlers of `personal` must check no permission, because a hit skips them.
pub fn cached(
    layer: SingleflightLayer,
    public: Router,
    personal: Router,
    verify_token: fn(&HeaderMap) -> Option<User>,
) -> Router {
    let login = map_request(move |mut request: Request| async move {
        let user = verify_token(request.headers()).ok_or(StatusCode::UNAUTHORIZED)?;
        request.extensions_mut().insert(user);
        Ok::<_, StatusCode>(request)
    });
    let per_user = Identity::new()
        .ignore_header("authorization") // tokens change, the user does not
        .partition_by_extension(|_, User(name)| Some(name.clone()));

    let public = public.layer(layer.clone().public(true));
    // A tuple lists its layers from the outside in.
    let personal = personal.route_layer((login, layer.identity(per_user).key(|key| key.part("login"))));
    public.merge(personal)
}
