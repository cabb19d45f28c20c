//! Tests which requests a rehearsal sends to the bank.

use dujiang_bank_domain::UNREAD_LOSS_REPORT;
use dujiang_bank_tools::gaps::rehearse;
use dujiang_hooks::environment::Gateway;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::fixture::{account, environment};
use crate::postgres::TestPostgres;

/// An empty ledger after a promotion without proof. The fake gateway stores nothing, so the test officers and the order
/// to dismiss the gap exist from the start.
const PROMOTED: &str = "
    CREATE TABLE dujiang.promotions (is_pending boolean);
    CREATE FUNCTION reversed_payouts() RETURNS bigint RETURN 0;
    CREATE TABLE restores AS SELECT 'promotion' AS restore, now() AS restored_to;
    ALTER TABLE discrepancies ADD discrepancy text, ADD restore text, ADD account text, ADD created_at timestamptz;
    INSERT INTO discrepancies (kind, discrepancy, restore, created_at) VALUES ('gap', 'the-gap', 'promotion', now());
    CREATE TABLE officers AS
        SELECT '0000' AS member, unnest(ARRAY['rehearsal-maker', 'rehearsal-checker']) AS officer, true AS active;
    CREATE TABLE officer_orders AS
        SELECT 'the-order' AS id, 'pending' AS state, 'infinity'::timestamptz AS expires_at, jsonb_build_object(
            'discrepancy', 'the-gap', 'resolution', 'dismiss', 'text', 'rehearsal with test data, without records of payouts'
        ) AS task;
    CREATE TABLE findings (finding text, kind text, reference text, dismissed_at timestamptz);";

/// Acts as a gateway that acknowledges every request, and sends each request's path to `paths`.
async fn acknowledge_all(listener: TcpListener, paths: UnboundedSender<String>) {
    loop {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).await.unwrap(), 0, "{head}");
        }

        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.unwrap().parse().unwrap()];
        stream.read_exact(&mut body).await.unwrap();

        let path = head.split(' ').nth(1).unwrap();
        paths.send(path.to_owned()).unwrap();

        let response = b"HTTP/1.1 201 Created\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}";
        stream.write_all(response).await.unwrap();
    }
}

#[tokio::test]
async fn dismisses_the_gap_and_leaves_the_unread_loss_report_on_the_list() {
    let postgres = TestPostgres::start().await;
    let sql = format!(
        "{PROMOTED} INSERT INTO findings VALUES ('unread', 'incomplete', '{UNREAD_LOSS_REPORT}promotion')"
    );
    let mut environment = environment(&postgres, &[("0-16383", &sql)]).await;

    // The fake gateway accepts any token, so `echo` can stand in for `dujiang app-token`.
    std::os::unix::fs::symlink("/bin/echo", &environment.cli).unwrap();

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    environment.gateways.push(Gateway {
        dc: "dc".parse().unwrap(),
        url: format!("http://{}", listener.local_addr().unwrap()),
    });
    let (sender, mut receiver) = unbounded_channel();
    tokio::spawn(acknowledge_all(listener, sender));

    assert_eq!(Box::pin(rehearse(&environment)).await.unwrap(), 1);

    // A request that closes a finding would have the path `discrepancies`.
    let paths: Vec<_> = std::iter::from_fn(|| receiver.try_recv().ok()).collect();
    let expected = [
        "discrepancies/the-gap/verification",
        "discrepancies/the-gap/resolution",
        "orders/the-order/approval",
    ];
    assert_eq!(
        paths,
        expected.map(|path| format!("/v1/accounts/{}/{path}", account(0, 0)))
    );
}
