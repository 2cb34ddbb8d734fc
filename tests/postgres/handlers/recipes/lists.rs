//! "Lists and tags" in `docs/group.md`.

use sqlx::PgTransaction;
use tower_singleflight::Group;
use uuid::Uuid;

pub(crate) async fn commit_note(
    notes: &Group<Option<String>, [u8; 16]>,
    lists: &Group<String>,
    id: Uuid,
    tx: PgTransaction<'_>,
) -> sqlx::Result<()> {
    lists.write_tags(["lists"], notes.write(id.as_bytes(), tx.commit())).await
}
