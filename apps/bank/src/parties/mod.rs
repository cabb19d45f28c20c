//! Who customers are: persons and companies with identity documents, who acts for them, and their states. The rules are those of
//! `dujiang_bank_parties`. Who is known by name only has none of this, and opens accounts unless the bank asks for more.

pub(crate) mod api;
pub(crate) mod identity;
pub(crate) mod unidentified;

use dujiang_bank_parties::party::{HeldDocument, Name, PartyKind};
use dujiang_bank_parties::relation::{Lacking, Relation, RelationKind, judge, lacking};
use dujiang_bank_parties::state::{PartyState, PartyStep};
use dujiang_bank_parties::{Party, PartyId};
use dujiang_sdk::{Call, Code, Failure, Outcome, Transaction, Work};
use http::StatusCode;
use jiff::civil::Date;
use tokio_postgres::Row;

use crate::catalog::open_day;
use crate::customers::not_found;
use crate::input::{living_day, of_word, word_of};
use api::{DocumentRequest, KindBody, PartyView, RelationRequest};
use identity::{DocumentBody, PersonBody, identity, invalid};

/// Locked: what is added is judged beside what is there.
const LOCK: &str = "SELECT FROM customers WHERE customer = $1 FOR NO KEY UPDATE";
const CUSTOMER: &str = "SELECT name, kind, born, incapable, state FROM customers WHERE customer = $1";
const DOCUMENTS: &str = "
    SELECT shown, valid_from, valid_until FROM identity_documents WHERE customer = $1 ORDER BY document";
const RELATIONS: &str = "
    SELECT relation, kind, share_bp, holder, person, from_day, until_day FROM relations WHERE customer = $1 ORDER BY relation";
const OWNER: &str = "SELECT customer FROM identities WHERE identity = $1";
/// Who comes second finds the first, and is refused.
const CLAIM: &str = "
    INSERT INTO identities (identity, customer) VALUES ($1, $2)
    ON CONFLICT (identity) DO UPDATE SET customer = identities.customer RETURNING customer";
const SHOW: &str = "
    INSERT INTO identity_documents (customer, document, shown, valid_from, valid_until)
    SELECT $1::text, count(*) + 1, $2::jsonb, $3::date, $4::date FROM identity_documents WHERE customer = $1";
const BECOME: &str = "
    UPDATE customers SET name = $2, kind = $3, born = $4, incapable = $5, state = coalesce(state, 'pending') WHERE customer = $1";
const RELATE: &str = "
    INSERT INTO relations (customer, relation, kind, share_bp, holder, person, from_day, until_day, holder_customer)
    SELECT $1::text, count(*) + 1, $2::text, $3::smallint, $4::text, $5::jsonb, $6::date, $7::date, $8::text FROM relations
    WHERE customer = $1";
const END: &str = "
    UPDATE relations SET until_day = $3::date
    WHERE customer = $1 AND relation = $2 AND from_day <= $3::date AND (until_day IS NULL OR until_day > $3::date) RETURNING 1";
/// Before a statement that changes the customer's state, which the accounts follow: that statement then sees the blocks of whoever
/// had them locked. In the order of their numbers, as everybody locks accounts.
const LOCK_ACCOUNTS: &str =
    "SELECT state FROM accounts WHERE customer = $1 ORDER BY account FOR NO KEY UPDATE";
const SET: &str = "UPDATE customers SET state = $2 WHERE customer = $1";
/// Why somebody is suspended is for who orders it to say: a document alone does not resume any more.
const TAKEN_OVER: &str = "UPDATE unidentified SET suspended = false WHERE customer = $1 AND suspended";

/// A relation with what was shown of its holder.
struct Held {
    number: i32,
    relation: Relation,
    person: PersonBody,
}

/// A customer, as far as it is known.
struct Known {
    name: String,
    /// None: by name only.
    party: Option<(Party, PartyState)>,
    relations: Vec<Held>,
}

impl Known {
    async fn read(tx: &Transaction, customer: &str, today: Date) -> Result<Self, Failure> {
        let [rows, documents, relations] = tx
            .batch(&[
                Call::new(CUSTOMER, &[&customer]),
                Call::new(DOCUMENTS, &[&customer]),
                Call::new(RELATIONS, &[&customer]),
            ])
            .await?;
        let row = rows.first().ok_or_else(|| not_found(customer))?;
        let name: String = row.try_get("name")?;
        let party = match row.try_get::<_, Option<&str>>("state")? {
            Some(state) => Some((party(customer, &name, row, &documents, today)?, of_word(state)?)),
            None => None,
        };
        let relations = relations.iter().map(|row| relation(customer, row)).collect::<Result<_, _>>()?;
        Ok(Self { name, party, relations })
    }

    async fn lock(tx: &Transaction, customer: &str) -> Result<(Self, Date), Failure> {
        tx.query_opt(LOCK, &[&customer]).await?.ok_or_else(|| not_found(customer))?;
        let today = open_day(tx).await?;
        Ok((Self::read(tx, customer, today).await?, today))
    }

    /// The party, if there is more than a name.
    fn identified(&self) -> Result<(&Party, PartyState), Failure> {
        let party = self.party.as_ref().map(|(party, state)| (party, *state));
        party.ok_or_else(|| refuse("the customer is known by name only: show a document first"))
    }

    fn relations(&self) -> Vec<Relation> {
        self.relations.iter().map(|held| held.relation.clone()).collect()
    }

    fn lacking(&self, today: Date) -> Vec<Lacking> {
        self.party.as_ref().map_or_else(Vec::new, |(party, _)| lacking(party, &self.relations(), today))
    }
}

fn refuse(why: impl std::fmt::Display) -> Failure {
    Failure::refused(Code::Refused, why.to_string())
}

fn malformed(error: impl std::fmt::Display) -> Failure {
    Failure::internal(format!("a stored party is malformed: {error}"))
}

fn party(customer: &str, name: &str, row: &Row, documents: &[Row], today: Date) -> Result<Party, Failure> {
    let kind = match row.try_get::<_, Option<Date>>("born")? {
        Some(born) => PartyKind::Person { born, incapable: row.try_get("incapable")? },
        None => PartyKind::Company,
    };
    let mut shown = documents.iter().map(|row| {
        let body: DocumentBody = serde_json::from_value(row.try_get("shown")?).map_err(malformed)?;
        let document = body.check(today).map_err(malformed)?;
        let (valid_from, valid_until) = (row.try_get("valid_from")?, row.try_get("valid_until")?);
        Ok::<_, Failure>(HeldDocument { document, valid_from, valid_until })
    });
    let first = shown.next().ok_or_else(|| malformed("it has no document"))??;
    let (id, name) = (PartyId::new(customer).map_err(malformed)?, Name::new(name).map_err(malformed)?);
    let mut party = Party::new(id, name, kind, first).map_err(malformed)?;
    for document in shown {
        party.show(document?).map_err(malformed)?;
    }
    Ok(party)
}

fn relation(customer: &str, row: &Row) -> Result<Held, Failure> {
    let share: i16 = row.try_get("share_bp")?;
    let kind = kind_of(row.try_get("kind")?, u16::try_from(share).map_err(malformed)?);
    let relation = Relation {
        kind: kind.ok_or_else(|| malformed("an unknown relation"))?,
        holder: PartyId::new(row.try_get::<_, &str>("holder")?).map_err(malformed)?,
        of: PartyId::new(customer).map_err(malformed)?,
        from: row.try_get("from_day")?,
        until: row.try_get("until_day")?,
    };
    let person = serde_json::from_value(row.try_get("person")?).map_err(malformed)?;
    Ok(Held { number: row.try_get("relation")?, relation, person })
}

/// A kind of relation by its word.
fn kind_of(word: &str, share_bp: u16) -> Option<RelationKind> {
    Some(match word {
        "legal_representative" => RelationKind::LegalRepresentative,
        "authorised_signatory" => RelationKind::AuthorisedSignatory,
        "beneficial_owner" => RelationKind::BeneficialOwner { share_bp },
        "guardian" => RelationKind::Guardian,
        _ => return None,
    })
}

fn word(kind: RelationKind) -> &'static str {
    match kind {
        RelationKind::LegalRepresentative => "legal_representative",
        RelationKind::AuthorisedSignatory => "authorised_signatory",
        RelationKind::BeneficialOwner { .. } => "beneficial_owner",
        RelationKind::Guardian => "guardian",
    }
}

/// Takes a document: the first one makes a party of a name.
pub(crate) struct Show<'a> {
    pub(crate) customer: &'a str,
    pub(crate) request: &'a DocumentRequest,
}

impl Work for Show<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let (known, today) = Known::lock(tx, self.customer).await?;
        let DocumentRequest { party, name, document, valid_from, valid_until } = self.request;
        living_day(*valid_from).map_err(Failure::Refused)?;
        let document = document.check(today).map_err(Failure::Refused)?;
        let identity = identity(&document);
        let held = HeldDocument { document, valid_from: *valid_from, valid_until: *valid_until };
        let kind = match party {
            KindBody::Person { born, incapable } => PartyKind::Person {
                born: living_day(*born).map_err(Failure::Refused)?,
                incapable: *incapable,
            },
            KindBody::Company {} => PartyKind::Company,
        };
        let refused = |error| Failure::Refused(invalid(error));
        let name = name.as_deref().unwrap_or(&known.name);
        let checked = Name::new(name).map_err(refused)?;
        if let Some((before, _)) = &known.party {
            let same = match (before.kind(), &kind) {
                (PartyKind::Company, PartyKind::Company) => true,
                (PartyKind::Person { born: before, .. }, PartyKind::Person { born, .. }) => before == born,
                _ => false,
            };
            if !same {
                return Err(refuse("a party stays a company, or the person born on that day"));
            }
            before.clone().show(held.clone()).map_err(refused)?;
        }
        let id = PartyId::new(self.customer).map_err(refused)?;
        Party::new(id, checked, kind.clone(), held).map_err(refused)?;
        self.claim(tx, &identity).await?;
        let (born, incapable) = match kind {
            PartyKind::Person { born, incapable } => (Some(born), incapable),
            PartyKind::Company => (None, false),
        };
        let word = if born.is_some() { "person" } else { "company" };
        if known.party.is_none() {
            tx.query(LOCK_ACCOUNTS, &[&self.customer]).await?;
        }
        tx.query(BECOME, &[&self.customer, &name, &word, &born, &incapable]).await?;
        let shown = serde_json::to_value(&self.request.document).map_err(malformed)?;
        tx.query(SHOW, &[&self.customer, &shown, valid_from, valid_until]).await?;
        if valid_until.is_none_or(|until| until >= today) {
            unidentified::identified(tx, self.customer).await?;
        }
        answer(tx, self.customer, today).await
    }
}

impl Show<'_> {
    /// Takes note whose the document is; refused if it is another customer's.
    async fn claim(&self, tx: &Transaction, identity: &str) -> Result<(), Failure> {
        let owner = tx.query_one(CLAIM, &[&identity, &self.customer]).await?;
        if owner.try_get::<_, &str>("customer")? == self.customer {
            return Ok(());
        }
        // The other one's number is not told: who asks may be anybody.
        Err(Failure::refused(Code::AlreadyExists, "another customer has shown this document"))
    }
}

/// The customer as it is known now.
async fn answer(tx: &Transaction, customer: &str, today: Date) -> Result<Outcome, Failure> {
    let view = PartyView::of(&Known::read(tx, customer, today).await?, today);
    Outcome::json(StatusCode::CREATED, &view.ok_or_else(|| malformed("it is none"))?)
}

/// Has somebody be something to a customer.
pub(crate) struct Relate<'a> {
    pub(crate) customer: &'a str,
    pub(crate) request: &'a RelationRequest,
}

impl Work for Relate<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let (known, today) = Known::lock(tx, self.customer).await?;
        let (party, _) = known.identified()?;
        let RelationRequest { kind, share_bp, holder, holder_customer, from, until } = self.request;
        living_day(*from).map_err(Failure::Refused)?;
        let (mut person, identity) = holder.check(today).map_err(Failure::Refused)?;
        let local = tx.query_opt(OWNER, &[&identity]).await?;
        let local: Option<String> = local.map(|row| row.try_get("customer")).transpose()?;
        if let Some(number) = holder_customer.as_deref().or(local.as_deref()) {
            if local.as_deref().is_some_and(|local| local != number) {
                return Err(refuse("the holder's document belongs to another customer than holder_customer"));
            }
            let id = PartyId::new(number).map_err(|error| Failure::Refused(invalid(error)))?;
            let document = person.documents()[0].clone();
            person =
                Party::new(id, person.name().clone(), person.kind().clone(), document).map_err(malformed)?;
        }
        let unknown = || Failure::Refused(invalid("no such relation"));
        let relation = Relation {
            kind: kind_of(kind, *share_bp).ok_or_else(unknown)?,
            holder: person.id().clone(),
            of: party.id().clone(),
            from: *from,
            until: *until,
        };
        judge(&relation, &person, party, &known.relations()).map_err(refuse)?;
        let share = match relation.kind {
            RelationKind::BeneficialOwner { share_bp } => i16::try_from(share_bp).map_err(malformed)?,
            _ => 0,
        };
        let (word, shown) = (word(relation.kind), serde_json::to_value(holder).map_err(malformed)?);
        let holder = relation.holder.as_str();
        tx.query(RELATE, &[&self.customer, &word, &share, &holder, &shown, from, until, holder_customer])
            .await?;
        answer(tx, self.customer, today).await
    }
}

/// Ends a relation with a day.
pub(crate) struct EndRelation<'a> {
    pub(crate) customer: &'a str,
    pub(crate) relation: i32,
    pub(crate) until: Date,
}

impl Work for EndRelation<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let (_, today) = Known::lock(tx, self.customer).await?;
        living_day(self.until).map_err(Failure::Refused)?;
        if tx.query_opt(END, &[&self.customer, &self.relation, &self.until]).await?.is_none() {
            return Err(refuse("there is no such relation that could end on that day"));
        }
        answer(tx, self.customer, today).await
    }
}

/// Takes a step of a party's state.
pub(crate) struct TakeStep<'a> {
    pub(crate) customer: &'a str,
    pub(crate) step: PartyStep,
}

impl Work for TakeStep<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let (known, today) = Known::lock(tx, self.customer).await?;
        let (_, state) = known.identified()?;
        let accounts = tx.query(LOCK_ACCOUNTS, &[&self.customer]).await?;
        let next = state.after(self.step);
        let next =
            next.ok_or_else(|| refuse(format!("a customer who is {} does not do that", state.name())))?;
        if next == PartyState::Active
            && let Some(lacking) = known.lacking(today).first()
        {
            return Err(refuse(lacking));
        }
        let is_open = |row: &Row| Ok::<_, Failure>(row.try_get::<_, &str>("state")? != "closed");
        for account in &accounts {
            if next == PartyState::Closed && is_open(account)? {
                return Err(refuse("the customer has an open account: close it first"));
            }
        }
        tx.query(SET, &[&self.customer, &word_of(&next)?]).await?;
        tx.query(TAKEN_OVER, &[&self.customer]).await?;
        answer(tx, self.customer, today).await
    }
}
