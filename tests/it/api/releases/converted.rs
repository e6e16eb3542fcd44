//! Earlier versions of databases and migrations, on data that later ones have changed.

use super::cancelled::shop_before_migration;
use super::*;

#[tokio::test]
async fn rollback_of_a_database_skips_no_kept_version_after_a_repeated_definition() {
    let mut shop = Shop::released().await;
    shop.edit(1, "DB=3");
    shop.expect("deploy . -d", &["exit 0"]).await;
    shop.settle(Some("db"));
    shop.edit(2, "DB=2");
    shop.expect("deploy . -d", &["exit 0"]).await;
    shop.settle(Some("migrate"));
    shop.release(3, "DB=3").await;
    shop.change("rollback shop/db", &[]).await;
    assert_eq!(shop.spec("db").image(), Some("db:2"));
}

#[tokio::test]
async fn repeated_rollback_does_not_return_to_the_kept_version_that_it_has_undone() {
    let mut shop = shop_before_migration().await;
    shop.settle(Some("migrate"));
    shop.change("rollback shop/db", &["back to version"]).await;
    shop.change("rollback shop/db", &["already rolled back"]).await;
    assert_eq!(shop.spec("db").image(), Some("db:1"));
}
