//! Finds the parts of a mapping that have no effect on an extract.
//!
//! A reconciliation applies the same mapping as the load, so it cannot miss a record that the mapping never makes.
//! Control totals notice such a loss only if the record has an amount. But a mistyped mapping leaves another trace: a
//! rule that matches nothing, a key that nothing looks up, or a value that its item cannot hold. Each trace is a break.
//!
//! For example, a spreadsheet has turned the lookup key `02`, for a dormant account, into `2`. All 340 dormant accounts
//! then take the default `active`, and reconcile. The coverage reports the unused key `2`, and counts the 340 records.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use dujiang_types::import::Fields;
use dujiang_types::validation::suggestion;
use serde::Serialize;

use crate::breaks::{Break, NO_EFFECT};
use crate::conditions::Conditions;
use crate::control_totals::{self, Check, FieldSums, ItemSums};
use crate::decimal::Decimal;
use crate::error::{Error, RecordError};
use crate::items::{Items, Values, without_subscripts};
use crate::mapping::{Mapping, RecordRule, ReplayRule, parse_fields};
use crate::source::Extract;
use crate::template::{ANY_KEY, Tables, Template};

/// The types of the breaks that other records would remove.
const DEPEND_ON_RECORDS: [&str; 3] = ["unused-rule", "unused-condition", "unused-key"];

/// What a mapping does to an extract, as far as that can be known without the application.
#[derive(Debug, Default, Serialize)]
pub struct Coverage {
    /// The number of records that each rule matches, by dataset and then in the mapping's order.
    pub rules: Vec<RuleCount>,
    /// The number of records that cannot be decoded or mapped, by dataset and reason.
    pub rejected: BTreeMap<String, u64>,
    /// The number of records that took the default of a lookup, by lookup.
    pub defaulted: BTreeMap<String, u64>,
    /// The number of records that `skip_unmatched` has left out, by dataset.
    pub skipped: BTreeMap<String, u64>,
    /// The parts of the mapping that have no effect. A delta rightly lacks most values, so it has only the breaks that
    /// do not depend on its records.
    pub breaks: Vec<Break>,
    /// The sums of the mapped amounts that the control totals name.
    #[serde(skip)]
    amounts: FieldSums,
}

/// The number of records that one rule of a mapping matches.
#[derive(Debug, Serialize)]
pub struct RuleCount {
    /// The record type that the rule creates.
    #[serde(rename = "type")]
    pub kind: String,
    /// The rule's dataset and conditions, such as `MASTER ${KIND}=C`.
    pub source: String,
    /// The number of the dataset's records for which the conditions hold.
    pub matched: u64,
}

impl Coverage {
    /// The number of breaks that the mapping does not accept.
    pub fn unexplained(&self) -> usize {
        let breaks = self.breaks.iter();
        breaks.filter(|found| found.explanation.is_none()).count()
    }
}

impl Extract {
    /// Applies the mapping to every record, and reports which parts of the mapping have an effect.
    pub async fn coverage(&self) -> Result<Coverage, Error> {
        self.read_with(measure).await
    }

    /// Does what [`Self::coverage`] does for a full extract, and also compares the control totals with the mapped
    /// amounts, as a reconciliation does with the loaded amounts.
    pub async fn check(&self) -> Result<Coverage, Error> {
        self.read_with(measure_with_totals).await
    }
}

fn measure_with_totals(extract: &Extract) -> Result<Coverage, Error> {
    let mapping = &extract.mapping;
    let mut coverage = measure(extract)?;
    let checks = control_totals::check(mapping, &[], &ItemSums::read(extract)?, &coverage.amounts)?;

    let fields = mapping.records.iter().flat_map(|rule| {
        let names = rule.fields.keys();
        names.map(|field| format!("{}.{field}", rule.kind))
    });
    let filled: BTreeSet<String> = fields.collect();

    for mut found in checks.into_iter().filter_map(Check::into_break) {
        found.explanation = found.explanation_in(mapping);
        // A misspelled name, in the rule or in the total, is the likeliest cause.
        let total = mapping.control_totals.get(&found.field);
        let mut named = total.into_iter().flat_map(|total| &total.fields);
        if let Some(field) = named.find(|field| !filled.contains(*field)) {
            let hint = suggestion(field, filled.iter().map(String::as_str));
            found.target = format!("{}, and no rule fills {field}{hint}", found.target);
        }
        coverage.breaks.push(found);
    }
    Ok(coverage)
}

fn measure(extract: &Extract) -> Result<Coverage, Error> {
    let mapping = &extract.mapping;
    let tables = extract.tables(mapping.record_templates())?;
    let mut survey = Survey {
        mapping,
        tables: &tables,
        used_keys: HashMap::new(),
        defaults_taken: BTreeSet::new(),
        findings: BTreeMap::new(),
        coverage: Coverage::default(),
    };

    let loaded = mapping.loaded_datasets();
    for dataset in &loaded {
        survey.check_values(dataset)?;
        survey.read(extract, dataset)?;
    }
    survey.check_lookups();
    survey.check_datasets(&loaded);

    for ((kind, field, key), source) in survey.findings {
        if !(extract.is_delta && DEPEND_ON_RECORDS.contains(&kind)) {
            let mut found = Break {
                kind: kind.to_owned(),
                key,
                field,
                source,
                target: NO_EFFECT.to_owned(),
                ..Break::default()
            };
            found.explanation = found.explanation_in(mapping);
            survey.coverage.breaks.push(found);
        }
    }
    Ok(survey.coverage)
}

/// A parsed rule, or the conditions of a lookup, with what the records so far have shown about it.
struct Rule<'a> {
    /// The record type, or the name of the lookup.
    kind: &'a str,
    conditions: Conditions,
    fields: Vec<(String, Template)>,
    /// For each field that a control total names, the sum of its absolute values.
    sums: Vec<Option<Decimal>>,
    matched: u64,
    /// For each condition, whether it was false for a record.
    has_excluded: Vec<bool>,
}

impl<'a> Rule<'a> {
    fn parse(kind: &'a str, when: &Fields, fields: &Fields, items: &Items) -> Result<Self, Error> {
        Ok(Self {
            kind,
            conditions: Conditions::parse(when, &|item| items.number_format(item))?,
            fields: parse_fields(fields)?,
            sums: Vec::new(),
            matched: 0,
            has_excluded: vec![false; when.len()],
        })
    }
}

struct Survey<'a> {
    mapping: &'a Mapping,
    tables: &'a Tables,
    /// The keys that were found, by lookup.
    used_keys: HashMap<&'a str, HashSet<&'a str>>,
    /// The lookups whose default the current record has taken.
    defaults_taken: BTreeSet<&'a str>,
    /// The reason for each break, by the break's type, field and key.
    findings: BTreeMap<(&'static str, String, String), String>,
    coverage: Coverage,
}

impl Survey<'_> {
    fn report(&mut self, kind: &'static str, field: &str, key: &str, reason: String) {
        self.findings
            .insert((kind, field.to_owned(), key.to_owned()), reason);
    }

    /// Reports each value of a condition, and each key of a lookup, that its item in `dataset` cannot hold.
    fn check_values(&mut self, dataset: &str) -> Result<(), Error> {
        let mapping = self.mapping;
        let (codec, _) = mapping.open(dataset)?;
        let can_hold = codec.value_test();
        let mut check = |item: &str, value: &str| {
            let item = without_subscripts(item);
            if let Err(cause) = can_hold(item, value) {
                let field = format!("{dataset}.{item}");
                self.report("impossible-value", &field, value, cause.to_string());
            }
        };

        let rules = mapping
            .records
            .iter()
            .filter(|rule| rule.dataset == dataset);
        let lookups = mapping.lookups.values();
        let lookups = lookups.filter(|table| table.dataset.as_deref() == Some(dataset));
        let conditions = rules.clone().flat_map(|rule| &rule.when);
        for (text, value) in conditions.chain(lookups.flat_map(|table| &table.when)) {
            if let Some(item) = Template::parse(text)?.sole_field() {
                check(item, value.strip_prefix('!').unwrap_or(value));
            }
        }

        let templates = rules
            .flat_map(RecordRule::templates)
            .map(|text| Template::parse(text))
            .collect::<Result<Vec<_>, _>>()?;
        let uses: HashSet<_> = templates.iter().flat_map(Template::lookup_keys).collect();
        for (item, name) in uses {
            let table = mapping.lookups.get(name);
            let keys = table.into_iter().flat_map(|table| table.values.keys());
            keys.filter(|key| *key != ANY_KEY)
                .for_each(|key| check(item, key));
        }
        Ok(())
    }

    /// Applies the rules of `dataset` to each of its records, and reports the rules and conditions without effect.
    fn read(&mut self, extract: &Extract, dataset: &str) -> Result<(), Error> {
        let mapping = self.mapping;
        let (conventions, layout) = mapping.layout(dataset)?;
        let items = Items::new(&layout);
        let mut rules = mapping
            .records
            .iter()
            .filter(|rule| rule.dataset == dataset)
            .map(|rule| Rule::parse(&rule.kind, &rule.when, &rule.fields, &items))
            .collect::<Result<Vec<_>, _>>()?;
        let mut filters = mapping
            .lookups
            .iter()
            .filter(|(name, table)| {
                self.tables.contains_key(*name)
                    && table.dataset.as_deref() == Some(dataset)
                    && !table.when.is_empty()
            })
            .map(|(name, table)| Rule::parse(name, &table.when, &Fields::new(), &items))
            .collect::<Result<Vec<_>, _>>()?;
        if rules.is_empty() && filters.is_empty() {
            return Ok(());
        }

        let totals = mapping.control_totals.values();
        let totaled: HashSet<&String> = totals.flat_map(|total| &total.fields).collect();
        for rule in &mut rules {
            let names = rule
                .fields
                .iter()
                .map(|(field, _)| format!("{}.{field}", rule.kind));
            let sums = names.map(|name| totaled.contains(&name).then(Decimal::default));
            rule.sums = sums.collect();
        }

        let mut records = 0;
        extract.read(dataset, |number, values| {
            records = number;
            if let Ok(values) = &values {
                // A record that a lookup cannot read has already been an error when the lookup was built.
                let _ = self.apply_all(&mut filters, values);
            }
            if rules.is_empty() {
                return Ok(());
            }

            let outcome = values
                .map_err(|reject| RecordError::Undecodable(Box::new(reject)))
                .and_then(|values| self.apply_all(&mut rules, values));
            let (counts, name) = match outcome {
                Ok(true) => return Ok(()),
                Ok(false) if conventions.skip_unmatched => {
                    (&mut self.coverage.skipped, dataset.to_owned())
                }
                Ok(false) => (
                    &mut self.coverage.rejected,
                    format!("{dataset}: {}", RecordError::NoRule),
                ),
                Err(cause) => (&mut self.coverage.rejected, format!("{dataset}: {cause}")),
            };
            *counts.entry(name).or_default() += 1;
            Ok(())
        })?;

        for rule in &rules {
            self.check_rule(rule, dataset, records);
            self.check_placeholders(rule, &items);
            for ((field, _), sum) in rule.fields.iter().zip(&rule.sums) {
                let amounts = &mut self.coverage.amounts;
                amounts.add_amount(rule.kind, field, sum.unwrap_or_default());
            }
        }
        for filter in &filters {
            self.check_negations(filter, dataset, records);
        }
        Ok(())
    }

    /// Applies all rules of a dataset to one record. Returns whether a rule has matched, or the first error.
    fn apply_all(&mut self, rules: &mut [Rule], values: &Values) -> Result<bool, RecordError> {
        let mut result = Ok(false);
        for rule in rules {
            let outcome = self.apply(rule, values);
            result = result.and_then(|has_matched| Ok(outcome? || has_matched));
        }

        for lookup in std::mem::take(&mut self.defaults_taken) {
            *self
                .coverage
                .defaulted
                .entry(lookup.to_owned())
                .or_default() += 1;
        }
        result
    }

    fn apply(&mut self, rule: &mut Rule, values: &Values) -> Result<bool, RecordError> {
        let conditions = rule.conditions.each();
        let is_false: Vec<bool> = conditions
            .iter()
            .map(|condition| matches!(condition.holds(values, self.tables), Ok(false)))
            .collect();
        let false_count = is_false.iter().filter(|is_false| **is_false).count();

        for (index, condition) in conditions.iter().enumerate() {
            rule.has_excluded[index] |= is_false[index];
            // A lookup decides nothing if another condition excludes the record.
            if false_count == usize::from(is_false[index]) {
                self.note_lookups(&condition.template, values);
            }
        }
        if false_count > 0 || !rule.conditions.hold(values, self.tables)? {
            return Ok(false);
        }

        rule.matched += 1;
        for (_, template) in &rule.fields {
            self.note_lookups(template, values);
        }
        for ((_, template), sum) in rule.fields.iter().zip(&mut rule.sums) {
            let text = template.render(values, self.tables)?;
            if let Some(sum) = sum {
                *sum += Decimal::parse(&text).unwrap_or_default().abs();
            }
        }
        Ok(true)
    }

    fn note_lookups(&mut self, template: &Template, values: &Values) {
        let tables = self.tables;
        template.visit_lookups(values, tables, &mut |name, key| {
            let Some((name, table)) = tables.get_key_value(name) else {
                return;
            };
            if let Some((key, _)) = table.get_key_value(key) {
                self.used_keys.entry(name).or_default().insert(key);
            } else if table.contains_key(ANY_KEY) {
                self.defaults_taken.insert(name);
            }
        });
    }

    fn check_rule(&mut self, rule: &Rule, dataset: &str, records: u64) {
        let conditions = rule.conditions.each();
        let texts = conditions.iter().map(|condition| condition.text.as_str());
        let source = [dataset]
            .into_iter()
            .chain(texts)
            .collect::<Vec<_>>()
            .join(" ");

        if rule.matched == 0 {
            let reason = format!("matches none of {records} records");
            self.report("unused-rule", rule.kind, &source, reason);
        }
        self.check_negations(rule, dataset, records);

        self.coverage.rules.push(RuleCount {
            kind: rule.kind.to_owned(),
            source,
            matched: rule.matched,
        });
    }

    /// A negated value with a typing error makes a rule match every record.
    fn check_negations(&mut self, rule: &Rule, dataset: &str, records: u64) {
        for (condition, has_excluded) in rule.conditions.each().iter().zip(&rule.has_excluded) {
            if rule.matched > 0 && condition.is_negated && !has_excluded {
                let key = format!("{dataset} {}", condition.text);
                let reason = format!("excludes none of {records} records");
                self.report("unused-condition", rule.kind, &key, reason);
            }
        }
    }

    /// Reports each field that names an item outside `${...}`, as in `$｛NAME｝`. Every record would get that text.
    fn check_placeholders(&mut self, rule: &Rule, items: &Items) {
        let names_item = |text: &str| {
            let mut words =
                text.split(|character: char| !character.is_alphanumeric() && character != '-');
            items.contains(text)
                || (text.contains(['$', '＄', '{', '｛']) && words.any(|word| items.contains(word)))
        };

        for (field, template) in &rule.fields {
            if let Some(text) = template.texts().find(|text| names_item(text)) {
                let reason = format!("{text} is fixed text; write an item as ${{ITEM}}");
                self.report("unread-item", rule.kind, field, reason);
            }
        }
    }

    fn check_lookups(&mut self) {
        let mapping = self.mapping;
        let exported = mapping
            .fallback
            .iter()
            .flat_map(|rule| rule.fields.values());
        let replayed = mapping.replay.iter().flat_map(ReplayRule::templates);
        let used_later = mapping.tables_of(exported.chain(replayed));

        for (name, table) in &mapping.lookups {
            let Some(entries) = self.tables.get(name) else {
                if !used_later.iter().any(|(other, _)| *other == name) {
                    self.report("unused-lookup", name, "", "no template uses it".to_owned());
                }
                continue;
            };

            let used = self.used_keys.remove(name.as_str()).unwrap_or_default();
            let is_unused = |key: &&String| *key != ANY_KEY && !used.contains(key.as_str());
            for key in table.values.keys().filter(is_unused) {
                self.report("unused-key", name, key, "no record has this key".to_owned());
            }

            // Without a default, a record whose key is missing is rejected, so a dataset may have further keys.
            if let Some(dataset) = &table.dataset
                && table.values.contains_key(ANY_KEY)
            {
                let read = entries
                    .keys()
                    .filter(|key| !table.values.contains_key(*key));
                let count = read.clone().count();
                let unused = read.filter(is_unused).count();
                if unused > 0 || count == 0 {
                    let reason =
                        format!("{} of the dataset's {count} keys are used", count - unused);
                    self.report("unused-key", name, dataset, reason);
                }
            }
        }
    }

    /// Reports each dataset that nothing reads, as after the deletion of its only rule.
    fn check_datasets(&mut self, loaded: &BTreeSet<&str>) {
        let mapping = self.mapping;
        let lookups = mapping
            .lookups
            .values()
            .filter_map(|table| table.dataset.as_ref());
        let exported = mapping.fallback.iter().map(|rule| &rule.dataset);
        let replayed = mapping.replay.iter().map(|rule| &rule.dataset);
        let others: HashSet<&String> = lookups.chain(exported).chain(replayed).collect();

        for name in mapping.datasets.keys() {
            if !loaded.contains(name.as_str()) && !others.contains(name) {
                self.report("unused-dataset", name, "", "no rule reads it".to_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAPPING: &str = r#"
datasets:
  DATA: { copybook: data, code_page: 1388 }
  MARKS: { copybook: data, skip_unmatched: true }
copybooks: { data: "01 R. 05 NAME PIC X(2). 05 STATE PIC X(2). 05 MARK PIC X. 05 SIZE-1 PIC 9." }
lookups:
  state: { values: { "01": active, "02": dormant, "*": active } }
  marked: { dataset: MARKS, when: { "${MARK}": C }, key: "${NAME}", value: "yes", values: { "*": "no" } }
records:
  - type: thing
    dataset: DATA
    fields: { name: "${NAME}", state: "${STATE|lookup:state}", again: "${STATE|lookup:state}", mark: "${NAME|lookup:marked}" }
  - { type: block, dataset: DATA, when: { "${MARK}": "!N" } }
  - { type: large, dataset: MARKS, when: { "${SIZE-1}": "9" } }
"#;

    /// The coverage of three records, of which the second is dormant and marked, after one replacement in the mapping.
    fn coverage((old, new): (&str, &str), is_delta: bool) -> Coverage {
        assert!(MAPPING.contains(old), "{old}");
        let dir = tempfile::tempdir().unwrap();
        // AA01N9, BB02C1 and CC03N1.
        let bytes = b"\xC1\xC1\xF0\xF1\xD5\xF9\xC2\xC2\xF0\xF2\xC3\xF1\xC3\xC3\xF0\xF3\xD5\xF1";
        for name in ["DATA", "MARKS"] {
            std::fs::write(dir.path().join(name), bytes).unwrap();
        }

        let mapping: Mapping = dujiang_yaml::parse(&MAPPING.replace(old, new)).unwrap();
        mapping.validate().unwrap();
        let extract = Extract {
            mapping,
            dir: dir.path().to_owned(),
            position: 0,
            is_delta,
        };
        measure_with_totals(&extract).unwrap()
    }

    #[test]
    fn compares_the_control_totals_with_the_mapped_amounts() {
        let breaks = |rule: &str| {
            let total = "control_totals: { size: { items: [DATA.SIZE-1], fields: [part.size] } }";
            let added = format!("{total}\nrecords:\n  - {{ type: part, dataset: DATA, {rule} }}");
            let found = coverage(("records:", &added), false).breaks.into_iter();
            let shown = found.map(|found| format!("{}: {}", found.source, found.target));
            shown.collect::<String>()
        };

        assert_eq!(breaks(r#"fields: { size: "-${SIZE-1}" }"#), "");
        assert_eq!(
            breaks(r#"when: { "${MARK}": "N" }, fields: { size: "${SIZE-1}" }"#),
            "11.00: 10.00"
        );
        let misspelled = breaks(r#"fields: { sise: "${SIZE-1}" }"#);
        assert!(
            misspelled.contains("no rule fills part.size"),
            "{misspelled}"
        );
        assert!(misspelled.contains("part.sise"), "{misspelled}");
    }

    #[test]
    fn right_mapping_has_no_break_and_counts_each_record_once() {
        let found = coverage(("", ""), false);
        let matched: Vec<u64> = found.rules.iter().map(|rule| rule.matched).collect();

        assert_eq!(found.breaks, []);
        assert_eq!(matched, [3, 1, 1]);
        assert_eq!(
            Vec::from_iter(found.defaulted),
            [("marked".into(), 2), ("state".into(), 1)]
        );
        assert_eq!(Vec::from_iter(found.skipped), [("MARKS".into(), 2)]);
        assert!(found.rejected.is_empty());
    }

    #[test]
    fn each_typing_error_is_a_break() {
        for (old, new, expected) in [
            (
                "!N",
                "！N",
                "impossible-value DATA.MARK ！N; unused-rule block DATA ${MARK}=！N",
            ),
            ("!N", "c", "unused-rule block DATA ${MARK}=c"),
            (
                "!N",
                "“C”",
                "impossible-value DATA.MARK “C”; unused-rule block DATA ${MARK}=“C”",
            ),
            ("!N", "!n", "unused-condition block DATA ${MARK}=!n"),
            (
                "!N",
                "!Ｎ",
                "impossible-value DATA.MARK Ｎ; unused-condition block DATA ${MARK}=!Ｎ",
            ),
            (
                "\"9\"",
                "\"10\"",
                "impossible-value MARKS.SIZE-1 10; unused-rule large MARKS ${SIZE-1}=10",
            ),
            ("\"02\"", "2", "unused-key state 2"),
            (
                "\"02\"",
                "\"002\"",
                "impossible-value DATA.STATE 002; unused-key state 002",
            ),
            (": C }", ": c }", "unused-key marked MARKS"),
            (
                ": C }",
                ": '!n' }",
                "unused-condition marked MARKS ${MARK}=!n",
            ),
            (
                "key: \"${NAME}",
                "key: \"${NAME|pad:4}",
                "unused-key marked MARKS",
            ),
            ("|lookup:state", "", "unused-lookup state "),
            (
                "name: \"${NAME}",
                "name: \"$｛NAME｝",
                "unread-item thing name",
            ),
            ("name: \"${NAME}", "name: \"NAME", "unread-item thing name"),
            (
                "datasets:",
                "datasets:\n  LOST: { copybook: data }",
                "unused-dataset LOST ",
            ),
        ] {
            let found = coverage((old, new), false);
            let breaks = found.breaks.iter();
            let breaks: Vec<_> = breaks
                .map(|found| format!("{} {} {}", found.kind, found.field, found.key))
                .collect();
            assert_eq!(breaks.join("; "), expected, "{new}");
            assert_eq!(found.unexplained(), breaks.len());
        }
    }

    #[test]
    fn explanation_accepts_only_its_own_break() {
        let unexplained = |value: &str| {
            let explained = "explained: [{ type: unused-rule, field: other, reason: none yet }]";
            let rule =
                format!("- {{ type: other, dataset: DATA, when: {{ \"${{MARK}}\": {value} }} }}");
            let found = coverage(
                ("records:", &format!("{explained}\nrecords:\n  {rule}")),
                false,
            );
            (found.breaks.len(), found.unexplained())
        };

        assert_eq!(unexplained("P"), (1, 0));
        assert_eq!(unexplained("Ｐ"), (2, 1));
    }

    #[test]
    fn delta_needs_no_record_for_each_rule() {
        assert_eq!(coverage(("!N", "P"), true).breaks, []);
        assert_eq!(coverage(("!N", "！N"), true).unexplained(), 1);
    }
}
