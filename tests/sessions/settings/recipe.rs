use tower_singleflight::{
    SingleflightLayer,
    backend::{BackendError, MemoryOrRedis},
    settings::{BackendSettings, LayerSettings},
};

/// Read the file below into this type, as with `toml::from_str`.
#[derive(Debug, serde::Deserialize)]
pub struct Config {
    backend: BackendSettings,
    catalog: LayerSettings,
}

/// Also returns the backend, which has `begin_shutdown` and `drain` as `Redis` does.
pub fn configured(config: &Config) -> Result<(SingleflightLayer, MemoryOrRedis), BackendError> {
    let backend = config.backend.connect_lazy()?;
    Ok((SingleflightLayer::new(backend.clone(), "catalog").settings(&config.catalog), backend))
}
