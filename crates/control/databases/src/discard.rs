//! Collects the report of what an activation discards.

use dujiang_api::DcId;
use dujiang_api::unit::Unit;
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::state::App;
use dujiang_database::command::Command;
use dujiang_database::discard::{Activity, DiscardReport};
use jiff::{SignedDuration, Timestamp};

use crate::agents;

/// A record has the time at which its transaction began, which may be this long before the commit.
const TRANSACTION_MAX: SignedDuration = SignedDuration::from_secs(60);

/// A replica's database, or a copy beside it.
pub(crate) type Source<'a> = (&'a DcId, Option<&'a str>);

/// What `replaced` has and `kept` lacks, given that they agree up to `common_until`.
pub(crate) async fn report(
    app: &App,
    unit: &Unit,
    replaced: Source<'_>,
    kept: Source<'_>,
    common_until: Timestamp,
) -> ApiResult<DiscardReport> {
    let read = |(dc, copy): Source<'_>| {
        let command = Command::ListActivity {
            copy: copy.map(str::to_owned),
            since: common_until - TRANSACTION_MAX,
        };
        let dc = dc.clone();
        async move { agents::call::<Activity>(app, unit, &dc, command).await }
    };
    let (replaced, kept) = tokio::try_join!(read(replaced), read(kept))?;

    Ok(DiscardReport::new(&replaced, &kept))
}
