//! ISO 20022 party and postal address components.

use std::fmt;

use super::{CODED, CodeChoice, ElementBuilder, ID, required_text};
use crate::messages::error::MessageError;
use crate::messages::schema::{
    Content, Value, ignored, one, optional, text, up_to, value, zero_or_more,
};
use crate::messages::xml::Element;

/// The schema of a party's name, address and identification (ISO 20022 type `PartyIdentification135`).
pub(crate) const PARTY: Content = Content::Sequence(&[
    optional("Nm", text(140)),
    optional("PstlAdr", ADDRESS),
    optional(
        "Id",
        Content::Choice(&[one("OrgId", ORGANISATION), one("PrvtId", PERSON)]),
    ),
    optional("CtryOfRes", value(Value::Country)),
    ignored("CtctDtls"),
]);

const ORGANISATION: Content = Content::Sequence(&[
    optional("AnyBIC", value(Value::Bic)),
    optional("LEI", value(Value::Lei)),
    zero_or_more("Othr", OTHER),
]);

const PERSON: Content =
    Content::Sequence(&[ignored("DtAndPlcOfBirth"), zero_or_more("Othr", OTHER)]);

pub(super) const OTHER: Content = Content::Sequence(&[
    one("Id", ID),
    optional("SchmeNm", CODED),
    optional("Issr", ID),
]);

/// The schema of a postal address (ISO 20022 type `PostalAddress24`).
pub(super) const ADDRESS: Content = Content::Sequence(&[
    ignored("AdrTp"),
    optional("Dept", text(70)),
    optional("SubDept", text(70)),
    optional("StrtNm", text(70)),
    optional("BldgNb", text(16)),
    optional("BldgNm", text(35)),
    optional("Flr", text(70)),
    optional("PstBx", text(16)),
    optional("Room", text(70)),
    optional("PstCd", text(16)),
    optional("TwnNm", text(35)),
    optional("TwnLctnNm", text(35)),
    optional("DstrctNm", text(35)),
    optional("CtrySubDvsn", text(35)),
    optional("Ctry", value(Value::Country)),
    up_to(7, "AdrLine", text(70)),
]);

/// The kind of one part of a postal address, such as the street or the town. The variants are in the order of the ISO
/// 20022 schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressLine {
    /// The department (`Dept`).
    Department,
    /// The sub-department (`SubDept`).
    SubDepartment,
    /// The street name (`StrtNm`).
    Street,
    /// The building number (`BldgNb`).
    BuildingNumber,
    /// The building name (`BldgNm`).
    BuildingName,
    /// The floor (`Flr`).
    Floor,
    /// The post office box (`PstBx`).
    PostBox,
    /// The room (`Room`).
    Room,
    /// The postal code (`PstCd`).
    PostCode,
    /// The town name (`TwnNm`).
    Town,
    /// A location within the town (`TwnLctnNm`).
    TownLocation,
    /// The district name (`DstrctNm`).
    District,
    /// A subdivision of the country, such as a province (`CtrySubDvsn`).
    Subdivision,
    /// The country, as a two-letter ISO 3166 code (`Ctry`).
    Country,
    /// A line of free address text (`AdrLine`). An address has at most seven.
    Free,
}

impl AddressLine {
    /// All variants, in schema order.
    pub const ALL: [Self; 15] = [
        Self::Department,
        Self::SubDepartment,
        Self::Street,
        Self::BuildingNumber,
        Self::BuildingName,
        Self::Floor,
        Self::PostBox,
        Self::Room,
        Self::PostCode,
        Self::Town,
        Self::TownLocation,
        Self::District,
        Self::Subdivision,
        Self::Country,
        Self::Free,
    ];

    fn element(self) -> &'static str {
        match self {
            Self::Department => "Dept",
            Self::SubDepartment => "SubDept",
            Self::Street => "StrtNm",
            Self::BuildingNumber => "BldgNb",
            Self::BuildingName => "BldgNm",
            Self::Floor => "Flr",
            Self::PostBox => "PstBx",
            Self::Room => "Room",
            Self::PostCode => "PstCd",
            Self::Town => "TwnNm",
            Self::TownLocation => "TwnLctnNm",
            Self::District => "DstrctNm",
            Self::Subdivision => "CtrySubDvsn",
            Self::Country => "Ctry",
            Self::Free => "AdrLine",
        }
    }
}

/// A postal address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Address {
    /// The parts of the address, such as street and town, each with its text, in the order of the ISO 20022 schema.
    pub lines: Vec<(AddressLine, String)>,
}

impl Address {
    pub(super) fn read(element: &Element) -> Self {
        let line = |child: &Element| {
            let kind = AddressLine::ALL
                .into_iter()
                .find(|kind| kind.element() == &*child.name)?;
            Some((kind, child.text.clone()))
        };
        Self {
            lines: element.children.iter().filter_map(line).collect(),
        }
    }

    pub(super) fn write(&self) -> Element {
        let lines = self
            .lines
            .iter()
            .map(|(kind, text)| Element::leaf(kind.element(), text));
        ElementBuilder::new("PstlAdr").extend(lines).build()
    }
}

/// A generic identification, such as an identity document number or credit code.
#[derive(Clone, PartialEq, Eq)]
pub struct OtherId {
    /// The identifier itself, such as the number of an identity document.
    pub id: String,
    /// The type of the identifier, as a code or proprietary text (`SchmeNm`).
    pub scheme: Option<CodeChoice>,
    /// The organisation that assigned the identifier (`Issr`).
    pub issuer: Option<String>,
}

/// Redacts the identifier, which may be a personal identity number.
impl fmt::Debug for OtherId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let length = self.id.chars().count();
        write!(
            f,
            "OtherId({length} characters, {:?}, {:?})",
            self.scheme, self.issuer
        )
    }
}

impl OtherId {
    pub(super) fn read(element: &Element) -> Result<Self, MessageError> {
        Ok(Self {
            id: required_text(element, "Id")?,
            scheme: element.child("SchmeNm").map(CodeChoice::read).transpose()?,
            issuer: super::optional_text(element, "Issr"),
        })
    }

    pub(super) fn write(&self) -> Element {
        ElementBuilder::new("Othr")
            .text("Id", &self.id)
            .optional(self.scheme.as_ref().map(|scheme| scheme.write("SchmeNm")))
            .optional_text("Issr", self.issuer.as_ref())
            .build()
    }
}

/// The identifiers of a party in a payment message. The party is either an organisation or a natural person.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartyId {
    /// A company or authority.
    Organisation {
        /// The organisation's business identifier code (BIC, ISO 9362).
        bic: Option<String>,
        /// The organisation's legal entity identifier (LEI, ISO 17442).
        lei: Option<String>,
        /// Other identifiers of the organisation, such as the unified social credit code.
        others: Vec<OtherId>,
    },
    /// A natural person.
    Person {
        /// Numbers of identity documents.
        others: Vec<OtherId>,
    },
}

impl PartyId {
    fn read(element: &Element) -> Result<Option<Self>, MessageError> {
        let others = |element: &Element| {
            element
                .children_named("Othr")
                .map(OtherId::read)
                .collect::<Result<Vec<_>, _>>()
        };

        if let Some(organisation) = element.child("OrgId") {
            return Ok(Some(Self::Organisation {
                bic: super::optional_text(organisation, "AnyBIC"),
                lei: super::optional_text(organisation, "LEI"),
                others: others(organisation)?,
            }));
        }

        let person = element.child("PrvtId").map(others).transpose()?;
        Ok(person.map(|others| Self::Person { others }))
    }

    fn write(&self) -> Element {
        let inner = match self {
            Self::Organisation { bic, lei, others } => ElementBuilder::new("OrgId")
                .optional_text("AnyBIC", bic.as_ref())
                .optional_text("LEI", lei.as_ref())
                .extend(others.iter().map(OtherId::write)),
            Self::Person { others } => {
                ElementBuilder::new("PrvtId").extend(others.iter().map(OtherId::write))
            }
        };
        Element::with("Id", vec![inner.build()])
    }
}

/// A debtor, creditor or initiating party.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Party {
    /// Name, at most 140 characters.
    pub name: Option<String>,
    /// Postal address.
    pub address: Option<Address>,
    /// The identifiers of the party as an organisation or as a person, such as an identity document number.
    pub id: Option<PartyId>,
    /// The party's country of residence, as a two-letter ISO 3166 code.
    pub country_of_residence: Option<String>,
}

impl Party {
    /// Creates a party that has only a name.
    pub fn named(name: impl Into<String>) -> Self {
        Self {
            name: Some(name.into()),
            ..Self::default()
        }
    }

    pub(crate) fn read(element: &Element) -> Result<Self, MessageError> {
        Ok(Self {
            name: super::optional_text(element, "Nm"),
            address: element.child("PstlAdr").map(Address::read),
            id: element
                .child("Id")
                .map(PartyId::read)
                .transpose()?
                .flatten(),
            country_of_residence: super::optional_text(element, "CtryOfRes"),
        })
    }

    pub(crate) fn write(&self, name: &str) -> Element {
        ElementBuilder::new(name)
            .optional_text("Nm", self.name.as_ref())
            .optional(self.address.as_ref().map(Address::write))
            .optional(self.id.as_ref().map(PartyId::write))
            .optional_text("CtryOfRes", self.country_of_residence.as_ref())
            .build()
    }
}
