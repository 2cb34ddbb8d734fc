//! The settings file of the guide, as TOML.

use tower_singleflight::{
    Mode, SingleflightLayer,
    settings::{BackendSettings, LayerSettings},
};

#[derive(Debug, serde::Deserialize)]
struct Config {
    backend: BackendSettings,
    catalog: LayerSettings,
}

fn file_of_the_guide() -> &'static str {
    let (_, rest) = include_str!("../../docs/configuration.md").split_once("```toml\n").unwrap();
    rest.split_once("```").unwrap().0
}

#[test]
fn file_of_the_guide_is_read() {
    let config: Config = toml::from_str(file_of_the_guide()).unwrap();
    let layer = SingleflightLayer::new(config.backend.connect_lazy().unwrap(), "catalog").settings(&config.catalog);
    assert_eq!(layer.handle().current_mode(), Mode::Shadow);
    assert!(format!("{layer:?}").contains("ttl: 90s"), "{layer:?}");
}

#[test]
fn error_has_its_line() {
    let error = toml::from_str::<Config>(&file_of_the_guide().replace("1m 30s", "soon")).unwrap_err().to_string();
    assert!(error.contains("ttl = \"soon\"") && error.contains("is not a duration"), "{error}");
}
