//! Tests of relationship validation and KYC completeness.

use dujiang_bank_domain::parties::identity::{CreditCode, IdentityDocument};
use dujiang_bank_domain::parties::party::{KycDocument, Name};
use dujiang_bank_domain::parties::relation::{
    KycGap, Relation, RelationError, RelationKind, kyc_gaps, validate_relation,
};
use dujiang_bank_domain::parties::{Party, PartyId, PartyKind};
use jiff::civil::{Date, date};

const TODAY: Date = date(2026, 11, 23);

fn held(document: IdentityDocument) -> KycDocument {
    KycDocument {
        document,
        valid_from: date(2020, 1, 1),
        valid_until: Some(date(2030, 1, 1)),
    }
}

fn id(id: &str) -> PartyId {
    PartyId::new(id).unwrap()
}

fn person(number: &str, born: Date, incapable: bool) -> Party {
    let passport = IdentityDocument::passport("E12345678", "CN").unwrap();
    Party::new(
        id(number),
        Name::new("王小丫").unwrap(),
        PartyKind::Person { born, incapable },
        held(passport),
    )
    .unwrap()
}

fn adult(number: &str) -> Party {
    person(number, date(1980, 5, 1), false)
}

fn child(number: &str) -> Party {
    person(number, date(2015, 5, 1), false)
}

fn company(number: &str) -> Party {
    let code = IdentityDocument::CreditCode(CreditCode::parse("91350100M000100Y43").unwrap());
    Party::new(
        id(number),
        Name::new("青神县竹编专业合作社").unwrap(),
        PartyKind::Company,
        held(code),
    )
    .unwrap()
}

fn relation(kind: RelationKind, holder: &Party, subject: &Party) -> Relation {
    Relation {
        kind,
        holder: holder.id().clone(),
        subject: subject.id().clone(),
        from: TODAY,
        until: None,
    }
}

const OWNER: fn(u16) -> RelationKind = |share_bp| RelationKind::BeneficialOwner { share_bp };

#[test]
fn enforces_role_eligibility() {
    use RelationError as Error;
    use RelationKind::{AuthorisedSignatory, Guardian, LegalRepresentative};

    let a = adult("a");
    let b = adult("b");
    let kid = child("kid");
    let ward = person("ward", date(1960, 1, 1), true);
    let firm = company("firm");
    let other_firm = company("other");
    let cases = [
        (LegalRepresentative, &a, &firm, Ok(())),
        (LegalRepresentative, &kid, &firm, Err(Error::NotCapable)),
        (LegalRepresentative, &ward, &firm, Err(Error::NotCapable)),
        (
            LegalRepresentative,
            &other_firm,
            &firm,
            Err(Error::NotAPerson),
        ),
        (LegalRepresentative, &a, &b, Err(Error::NotACompany)),
        (LegalRepresentative, &a, &a, Err(Error::SelfRelation)),
        (AuthorisedSignatory, &a, &firm, Ok(())),
        (AuthorisedSignatory, &a, &b, Ok(())),
        (AuthorisedSignatory, &kid, &b, Err(Error::NotCapable)),
        (AuthorisedSignatory, &a, &kid, Err(Error::GrantorNotCapable)),
        (
            AuthorisedSignatory,
            &a,
            &ward,
            Err(Error::GrantorNotCapable),
        ),
        (OWNER(2_500), &a, &firm, Ok(())),
        (OWNER(2_500), &kid, &firm, Ok(())),
        (OWNER(0), &a, &firm, Ok(())),
        (OWNER(2_499), &a, &firm, Err(Error::ShareTooSmall)),
        (OWNER(10_001), &a, &firm, Err(Error::SharesExceedTotal)),
        (OWNER(5_000), &other_firm, &firm, Err(Error::NotAPerson)),
        (OWNER(5_000), &a, &b, Err(Error::NotACompany)),
        (Guardian, &a, &kid, Ok(())),
        (Guardian, &a, &ward, Ok(())),
        (Guardian, &a, &b, Err(Error::NotAWard)),
        (Guardian, &a, &firm, Err(Error::NotAWard)),
        (Guardian, &kid, &ward, Err(Error::NotCapable)),
        (Guardian, &ward, &kid, Err(Error::NotCapable)),
    ];

    for (kind, holder, subject, expected) in cases {
        let result = validate_relation(&relation(kind, holder, subject), holder, subject, &[]);
        assert_eq!(
            result,
            expected,
            "{kind:?} {} of {}",
            holder.id().as_str(),
            subject.id().as_str()
        );
    }

    let mixed_up = validate_relation(&relation(LegalRepresentative, &a, &firm), &b, &firm, &[]);
    assert_eq!(mixed_up, Err(Error::PartyMismatch));

    let inverse = Relation {
        until: Some(date(2026, 11, 22)),
        ..relation(LegalRepresentative, &a, &firm)
    };
    assert_eq!(
        validate_relation(&inverse, &a, &firm, &[]),
        Err(Error::InvalidPeriod)
    );
}

#[test]
fn rejects_overlapping_legal_representatives() {
    let a = adult("a");
    let b = adult("b");
    let firm = company("firm");
    let first = Relation {
        from: date(2025, 1, 1),
        until: Some(TODAY),
        ..relation(RelationKind::LegalRepresentative, &a, &firm)
    };
    let next = |from| Relation {
        from,
        ..relation(RelationKind::LegalRepresentative, &b, &firm)
    };

    let existing = [first];
    assert_eq!(
        validate_relation(&next(TODAY), &b, &firm, &existing),
        Err(RelationError::Overlap)
    );
    assert_eq!(
        validate_relation(&next(date(2026, 11, 24)), &b, &firm, &existing),
        Ok(())
    );
}

#[test]
fn rejects_ownership_above_100_percent() {
    let a = adult("a");
    let b = adult("b");
    let c = adult("c");
    let firm = company("firm");
    let existing = [
        relation(OWNER(6_000), &a, &firm),
        relation(OWNER(0), &c, &firm),
    ];
    let result =
        |share| validate_relation(&relation(OWNER(share), &b, &firm), &b, &firm, &existing);
    assert_eq!(result(4_000), Ok(()));
    assert_eq!(result(4_001), Err(RelationError::SharesExceedTotal));

    let again = validate_relation(&relation(OWNER(2_500), &a, &firm), &a, &firm, &existing);
    assert_eq!(again, Err(RelationError::Overlap));
}

#[test]
fn reports_kyc_gaps() {
    let a = adult("a");
    let kid = child("kid");
    let firm = company("firm");
    assert_eq!(kyc_gaps(&a, &[], TODAY), []);
    assert_eq!(kyc_gaps(&a, &[], date(2030, 1, 2)), [KycGap::Document]);
    assert_eq!(kyc_gaps(&kid, &[], TODAY), [KycGap::Guardian]);

    let guardian = [relation(RelationKind::Guardian, &a, &kid)];
    assert_eq!(kyc_gaps(&kid, &guardian, TODAY), []);
    assert_eq!(kyc_gaps(&kid, &[], date(2029, 12, 31)), [KycGap::Guardian]);
    assert_eq!(
        kyc_gaps(&firm, &[], TODAY),
        [KycGap::LegalRepresentative, KycGap::BeneficialOwner]
    );

    let relations = [
        relation(RelationKind::LegalRepresentative, &a, &firm),
        relation(OWNER(10_000), &a, &firm),
    ];
    assert_eq!(kyc_gaps(&firm, &relations, TODAY), []);
    assert_eq!(
        kyc_gaps(&firm, &guardian, TODAY).len(),
        2,
        "relations of others do not count"
    );
}
