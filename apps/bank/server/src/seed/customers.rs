//! Fictitious sample customers with well-formed identity documents. Their county codes have never been
//! assigned.

use dujiang_bank_domain::parties::identity::{CreditCode, ResidentId};
use dujiang_sdk::Problem;
use dujiang_types::{Slot, slot_of};
use jiff::ToSpan as _;
use jiff::civil::{Date, date};
use serde::Serialize;

use super::industries::{TRADES, Trade};
use super::random::{draw, index, nth, one_of, weighted};
use crate::operations::customers::identity::{DocumentBody, PersonBody, identity_key};

/// A credit union of the group, in a county of its own.
pub(super) struct Member {
    /// Member ID. Its last digit is also the last digit of the county code.
    pub(super) id: &'static str,
    county: &'static str,
    branches: u64,
}

const fn member(id: &'static str, county: &'static str, branches: u64) -> Member {
    Member {
        id,
        county,
        branches,
    }
}

/// The eight fictitious credit unions of the sample bank, each with its ID, county and number of branches.
pub(super) const MEMBERS: [Member; 8] = [
    member("0001", "青禾县", 24),
    member("0002", "江湾县", 18),
    member("0003", "麦溪县", 15),
    member("0004", "柳湾县", 12),
    member("0005", "白鹤县", 10),
    member("0006", "松坪县", 8),
    member("0007", "茶坪县", 5),
    member("0008", "云岭县", 4),
];

impl Member {
    pub(super) fn name(&self) -> String {
        format!("{}农村信用合作联社", self.county)
    }

    /// The six-digit county code for identity numbers. `further` is normally 0, and selects another code once the
    /// identity numbers of the first code are used up.
    fn county_code(&self, further: u64) -> String {
        format!("{PREFECTURE}{further}{}", &self.id[3..])
    }
}

/// The first four digits of the county codes: Sichuan (51), and a prefecture (99) that GB/T 2260 has never assigned
/// there.
const PREFECTURE: u64 = 5199;

const SURNAMES: &str = "李王张刘陈杨黄赵吴周徐孙马朱胡郭何高林罗郑梁谢宋唐许韩冯邓曹";
const WOMEN: &str = "芳娜敏静丽艳娟霞秀桂英玉兰欣怡萍琼梅燕红";
const MEN: &str = "伟强磊军洋勇杰涛明超刚平华文博宇建国林峰";
const BRANDS: &str = "丰禾瑞康兴隆惠民富源宏达";

/// The number of possible birth dates, from 1945 through the end of 2001. The number is prime, so that stepping through
/// the dates visits each date once.
const BIRTHDAYS: u64 = 20_809;
const FIRST_BORN: Date = date(1945, 1, 1);
/// How many resident identity numbers exist per county and birth date: the number has a three-digit sequence.
const SEQUENCES: u64 = 1_000;
/// The first day on which a sample identity card was issued. Cards are issued within `CARD_DAYS` days from this day.
const FIRST_CARD: Date = date(2020, 1, 1);
const CARD_DAYS: u64 = 2_000;
/// In the sample data, one in this many customers is a company. The other customers are persons.
const PER_COMPANY: u64 = 30;

/// A sample customer, derived entirely from its number.
#[derive(Debug, Clone, Copy)]
pub(super) struct Customer {
    pub(super) number: u64,
}

/// The generated data of one sample customer, such as the name and identity document, ready to be inserted into the
/// database.
#[derive(Serialize)]
pub(super) struct CustomerRow {
    customer: String,
    name: String,
    kind: &'static str,
    birth_date: Option<Date>,
    /// The customer's identity document in canonical form, by which the bank detects that two customers are the same
    /// person or company.
    pub(super) identity: String,
    details: DocumentBody,
    valid_from: Date,
    valid_until: Option<Date>,
    /// For a company, the party ID of the person who is its legal representative and owner. `person` holds that
    /// person's identity. Both are `None` for a personal customer.
    holder: Option<String>,
    person: Option<PersonBody>,
}

impl Customer {
    /// The number of current accounts of this customer: one for 60 % of customers, two for 30 % and three for 10 %.
    pub(super) fn accounts(self) -> u64 {
        weighted(
            self.number,
            "accounts",
            &[(6, 1), (3, 2), (1, 3)],
            |(share, _)| *share,
        )
        .1
    }

    pub(super) fn id(self) -> String {
        format!("{:010}", self.number)
    }

    pub(super) fn slot(self) -> Slot {
        slot_of(self.id().as_bytes())
    }

    /// The member credit union that serves this sample customer. Members with more branches get more customers.
    pub(super) fn member(self) -> &'static Member {
        weighted(self.number, "member", &MEMBERS, |member| member.branches)
    }

    pub(super) fn branch(self) -> String {
        format!(
            "{:04}",
            1 + draw(self.number, "branch", self.member().branches)
        )
    }

    /// The industry of a company; `None` for a person.
    pub(super) fn trade(self) -> Option<&'static Trade> {
        (draw(self.number, "company", PER_COMPANY) == 0)
            .then(|| one_of(self.number, "trade", &TRADES))
    }

    /// Generates the sample customer's data for insertion. Fails if the generated identity document is not valid on its
    /// issue date.
    pub(super) fn row(self) -> Result<CustomerRow, Problem> {
        let person = self.person();
        let (party, resident) = person.check(person.valid_from)?;
        let customer = self.id();
        let valid_from = person.valid_from;
        let Some(trade) = self.trade() else {
            return Ok(CustomerRow {
                customer,
                name: person.name,
                kind: "person",
                birth_date: Some(person.birth_date),
                identity: resident,
                details: person.document,
                valid_from,
                valid_until: person.valid_until,
                holder: None,
                person: None,
            });
        };

        let licence = DocumentBody::CreditCode {
            number: self.credit_code(trade),
        };
        Ok(CustomerRow {
            customer,
            name: format!(
                "{}{}{}",
                self.member().county,
                self.word("brand", BRANDS, 2),
                trade.name
            ),
            kind: "company",
            birth_date: None,
            identity: identity_key(&licence.check(valid_from)?),
            details: licence,
            valid_from,
            valid_until: None,
            holder: Some(party.id().as_str().to_owned()),
            person: Some(person),
        })
    }

    /// Generates the name, birth date and identity card of this sample customer or, for a company, of its legal
    /// representative.
    fn person(self) -> PersonBody {
        // Each round uses every birth date once and a new sequence number, so IDs are unique.
        let round = self.number / BIRTHDAYS;
        let place = self.number % BIRTHDAYS;
        let day = place * 7_919 % BIRTHDAYS;
        let sequence = (round + draw(day, "sequence", SEQUENCES)) % SEQUENCES;
        let birth_date = after(FIRST_BORN, day);
        let valid_from = after(FIRST_CARD, draw(self.number, "card", CARD_DAYS));
        let county = self.member().county_code(round / SEQUENCES);
        let body = format!("{county}{}{sequence:03}", birth_date.strftime("%Y%m%d"));
        let number = with_check_character(&body, "0123456789X", |number| {
            ResidentId::parse(number, valid_from).is_ok()
        });

        // Even sequence numbers denote women.
        let given = if sequence.is_multiple_of(2) {
            WOMEN
        } else {
            MEN
        };
        let length = if draw(self.number, "short", 4) == 0 {
            1
        } else {
            2
        };

        PersonBody {
            name: self.word("surname", SURNAMES, 1) + &self.word("given", given, length),
            birth_date,
            document: DocumentBody::Resident { number },
            valid_from,
            valid_until: valid_until(birth_date, valid_from),
        }
    }

    fn credit_code(self, trade: &Trade) -> String {
        let county = self.member().county_code(0);
        let body = format!(
            "{}{county}{}",
            trade.register,
            organisation(&format!("{:08}", self.number))
        );
        with_check_character(&body, "0123456789ABCDEFGHJKLMNPQRTUWXY", |code| {
            CreditCode::parse(code).is_ok()
        })
    }

    /// Builds a word of `length` characters, drawn deterministically from the characters in `of`.
    fn word(self, purpose: &str, of: &str, length: u64) -> String {
        let characters: Vec<char> = of.chars().collect();
        (0..length)
            .map(|at| one_of(nth(self.number, at), purpose, &characters))
            .collect()
    }
}

fn after(day: Date, days: u64) -> Date {
    day.saturating_add(i64::try_from(days).unwrap_or_default().days())
}

/// The expiry date of a resident identity card. A card is valid for ten years, for twenty years if issued from age 26,
/// and without limit (`None`) if issued from age 46 (Law on Resident Identity Cards, article 5).
fn valid_until(birth_date: Date, valid_from: Date) -> Option<Date> {
    let is_of = |age: i32| birth_date.saturating_add(age.years()) <= valid_from;
    let years: i32 = if is_of(26) { 20 } else { 10 };
    (!is_of(46)).then(|| valid_from.saturating_add(years.years()))
}

/// Completes an identity number or credit code by appending the first of `characters` that `is_valid` accepts as its
/// check character. Returns an empty string if none is accepted.
fn with_check_character(body: &str, characters: &str, is_valid: impl Fn(&str) -> bool) -> String {
    let mut all = characters
        .chars()
        .map(|character| format!("{body}{character}"));
    all.find(|number| is_valid(number)).unwrap_or_default()
}

/// Appends the modulo-11 check character of GB 11714 to eight characters.
fn organisation(body: &str) -> String {
    let values = body.chars().filter_map(|character| character.to_digit(36));
    let sum: u32 = values
        .zip([3, 7, 9, 10, 5, 8, 4, 2])
        .map(|(value, weight)| value * weight)
        .sum();
    let check = ["0", "X", "9", "8", "7", "6", "5", "4", "3", "2", "1"];
    body.to_owned() + check[index((sum % 11).into())]
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashSet};

    use dujiang_bank_domain::parties::identity::Sex;

    use super::*;

    fn of(number: u64) -> CustomerRow {
        Customer { number }
            .row()
            .unwrap_or_else(|problem| panic!("{number}: {problem:?}"))
    }

    #[test]
    fn documents_are_valid_and_unique() {
        let numbers = (0..30_000).chain(BIRTHDAYS * SEQUENCES..BIRTHDAYS * SEQUENCES + 1_000);
        let rows: Vec<CustomerRow> = numbers.map(of).collect();
        let documents: HashSet<&str> = rows.iter().map(|one| one.identity.as_str()).collect();
        assert_eq!(documents.len(), rows.len());

        let names: HashSet<&str> = rows.iter().map(|one| one.name.as_str()).collect();
        assert!(names.len() > 5_000, "{}", names.len());

        let companies = rows.iter().filter(|one| one.kind == "company").count();
        assert!((800..1_300).contains(&companies), "{companies}");

        // The largest supported customer number.
        of(99_999_999);
        assert_eq!(of(7).identity, of(7).identity);
    }

    #[test]
    fn identity_cards_are_realistic() {
        for number in 0..1_000 {
            let person = Customer { number }.person();
            let DocumentBody::Resident { number } = &person.document else {
                panic!("expected an identity card")
            };

            let id = ResidentId::parse(number, person.valid_from).unwrap();
            let given = if id.sex() == Sex::Female { WOMEN } else { MEN };
            assert!(
                person
                    .name
                    .chars()
                    .skip(1)
                    .all(|character| given.contains(character)),
                "{}",
                person.name
            );
            assert_eq!(id.region()[..4], PREFECTURE.to_string());
            assert!(
                person
                    .valid_until
                    .is_none_or(|until| until >= date(2030, 1, 1))
            );
        }

        let [young, grown, old] = [date(1994, 1, 2), date(1994, 1, 1), date(1974, 1, 1)]
            .map(|birth_date| valid_until(birth_date, date(2020, 1, 1)));
        assert_eq!(
            (young, grown, old),
            (Some(date(2030, 1, 1)), Some(date(2040, 1, 1)), None)
        );
    }

    #[test]
    fn computes_organisation_check_character() {
        // The example of GB 32100-2015.
        assert_eq!(organisation("M000100Y"), "M000100Y4");
    }

    #[test]
    fn customers_spread_over_branches() {
        let mut customers = BTreeMap::<_, u32>::new();
        for customer in (0..10_000).map(|number| Customer { number }) {
            *customers
                .entry((customer.member().id, customer.branch()))
                .or_default() += 1;
        }

        let branches: u64 = MEMBERS.iter().map(|member| member.branches).sum();
        assert_eq!(customers.len() as u64, branches);
        assert!(
            customers.values().all(|count| (50..200).contains(count)),
            "{customers:?}"
        );

        let accounts: u64 = (0..1_000)
            .map(|number| Customer { number }.accounts())
            .sum();
        assert!((1_400..1_600).contains(&accounts), "{accounts}");
    }
}
