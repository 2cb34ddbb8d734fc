//! Stands in for the application's check of a signed token.

#[derive(Clone)]
pub struct User {
    pub name: String,
    pub is_staff: bool,
}

pub fn verify(token: &str) -> Option<User> {
    let name = token.strip_suffix(".signed")?;
    Some(User { name: name.to_owned(), is_staff: name == "ada" })
}
