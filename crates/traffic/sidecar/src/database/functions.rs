//! Finds calls of functions that may write. It does not parse SQL, so a literal or a column list can count as a call.

use std::collections::HashSet;
use std::sync::LazyLock;

/// Keywords and types that a parenthesis can follow.
const KEYWORDS: &str = "all and any array as between by case cast cube distinct else except exists filter from group having ilike in \
    intersect join lateral like limit materialized not offset on or over rollup row select sets some then union \
    using values when where char character decimal interval numeric time timestamp timestamptz varchar varying";
/// Common built-in functions that change no row.
const BUILT_INS: &str = "abs age array_agg array_length array_position array_to_string avg bool_and bool_or btrim cardinality ceil \
    char_length clock_timestamp coalesce concat concat_ws count current_database current_schema current_schemas \
    current_setting date date_part date_trunc decode dense_rank encode extract first_value floor format \
    format_type gen_random_uuid generate_series greatest json_agg json_build_array json_build_object jsonb_agg \
    jsonb_array_elements jsonb_build_array jsonb_build_object lag last_value lead least left length lower lpad \
    ltrim max md5 min mod now nullif pg_backend_pid plainto_tsquery position power random rank regexp_replace \
    replace right round row_number row_to_json rpad rtrim set_config split_part sqrt string_agg strpos substr \
    substring sum timezone to_char to_date to_json to_jsonb to_timestamp to_tsquery to_tsvector trim trunc ts_rank \
    unnest upper version";

static HARMLESS: LazyLock<HashSet<&'static [u8]>> = LazyLock::new(|| {
    KEYWORDS
        .split(' ')
        .chain(BUILT_INS.split(' '))
        .map(str::as_bytes)
        .collect()
});

/// Whether a parenthesis follows a name that is not known to be harmless.
pub(super) fn calls_unknown_function(sql: &[u8]) -> bool {
    sql.rsplit(|byte| *byte == b'(')
        .skip(1)
        .any(ends_with_unknown_name)
}

fn ends_with_unknown_name(text: &[u8]) -> bool {
    let is_delimiter =
        |byte: &u8| byte.is_ascii() && !byte.is_ascii_alphanumeric() && !b"_$.\"".contains(byte);
    let text = text.trim_ascii_end();

    // A comment could hide the name.
    let last_line = text
        .rsplit(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    if text.ends_with(b"*/") || last_line.windows(2).any(|pair| pair == b"--") {
        return true;
    }

    let name = text
        .rsplit(is_delimiter)
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase();
    let name = name.strip_prefix(b"pg_catalog.").unwrap_or(&name);
    !name.is_empty() && !HARMLESS.contains(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trusts_only_keywords_and_known_built_ins() {
        for (sql, expected) in [
            ("SELECT a FROM t", false),
            (
                "SELECT COUNT(*), pg_catalog.now() WHERE a IN ((1), 2 * (3))",
                false,
            ),
            ("SELECT max(add_order (1))", true),
            ("SELECT * FROM app.count()", true),
            ("SELECT \"Add\"()", true),
            ("SELECT 下单()", true),
            ("SELECT f/**/()", true),
            ("SELECT f -- count\n()", true),
        ] {
            assert_eq!(calls_unknown_function(sql.as_bytes()), expected, "{sql}");
        }
    }
}
