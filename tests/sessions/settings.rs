//! The settings file in the documentation of the `settings` module, as TOML.

mod recipe;

use tower_singleflight::Mode;

use self::recipe::{Config, configured};

/// Returns the module's documentation as Markdown.
fn guide() -> String {
    let lines = include_str!("../../src/settings/mod.rs").split_inclusive('\n');
    lines.filter_map(|line| line.strip_prefix("//! ").or_else(|| line.strip_prefix("//!"))).collect()
}

fn file_of_the_guide() -> String {
    let guide = guide();
    let (_, rest) = guide.split_once("```toml\n").unwrap();
    rest.split_once("```").unwrap().0.to_owned()
}

#[test]
fn guide_has_the_recipe() {
    assert!(guide().contains(include_str!("settings/recipe.rs")), "copy settings/recipe.rs into src/settings/mod.rs");
}

#[test]
fn file_of_the_guide_is_read() {
    let config: Config = toml::from_str(&file_of_the_guide()).unwrap();
    let (layer, _) = configured(&config).unwrap();
    assert_eq!(layer.handle().current_mode(), Mode::Shadow);
    assert!(format!("{layer:?}").contains("ttl: 90s"), "{layer:?}");
}

#[test]
fn error_has_its_line() {
    let error = toml::from_str::<Config>(&file_of_the_guide().replace("1m 30s", "soon")).unwrap_err().to_string();
    assert!(error.contains("ttl = \"soon\"") && error.contains("is not a duration"), "{error}");
}
