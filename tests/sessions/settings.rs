//! The settings file of the guide, as TOML.

mod recipe;

use tower_singleflight::Mode;

use self::recipe::{Config, configured};

const GUIDE: &str = include_str!("../../docs/configuration.md");

fn file_of_the_guide() -> &'static str {
    let (_, rest) = GUIDE.split_once("```toml\n").unwrap();
    rest.split_once("```").unwrap().0
}

#[test]
fn guide_has_the_recipe() {
    assert!(GUIDE.contains(include_str!("settings/recipe.rs")), "copy settings/recipe.rs into docs/configuration.md");
}

#[test]
fn file_of_the_guide_is_read() {
    let config: Config = toml::from_str(file_of_the_guide()).unwrap();
    let (layer, _) = configured(&config).unwrap();
    assert_eq!(layer.handle().current_mode(), Mode::Shadow);
    assert!(format!("{layer:?}").contains("ttl: 90s"), "{layer:?}");
}

#[test]
fn error_has_its_line() {
    let error = toml::from_str::<Config>(&file_of_the_guide().replace("1m 30s", "soon")).unwrap_err().to_string();
    assert!(error.contains("ttl = \"soon\"") && error.contains("is not a duration"), "{error}");
}
