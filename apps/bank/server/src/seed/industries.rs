//! Industries of the sample companies, with their typical payments.

use std::ops::Range;

/// The purpose of a sample payment, such as rent, with the range of its typical amounts.
pub(super) struct Reason {
    pub(super) text: &'static str,
    pub(super) yuan: Range<u64>,
    /// Sample amounts are rounded up to a multiple of this number of fen.
    pub(super) fen: u64,
}

pub(super) const fn reason(text: &'static str, yuan: Range<u64>, fen: u64) -> Reason {
    Reason { text, yuan, fen }
}

/// The industry of a sample company, which determines the company's name and its typical payments.
pub(super) struct Trade {
    /// The last part of a sample company's name, which indicates the industry.
    pub(super) name: &'static str,
    /// Credit code prefix: 91 for a company, 93 for a farmers' cooperative.
    pub(super) register: &'static str,
    /// The purpose of the company's payments to individuals. `charges` is the purpose of payments from individuals.
    pub(super) pays: Reason,
    pub(super) charges: Reason,
}

const fn company(name: &'static str, pays: Reason, takes: Reason) -> Trade {
    Trade {
        name,
        register: "91",
        pays,
        charges: takes,
    }
}

const fn cooperative(name: &'static str, pays: Reason, takes: Reason) -> Trade {
    Trade {
        name,
        register: "93",
        pays,
        charges: takes,
    }
}

const WAGES: Reason = reason("代发工资", 2_600..9_800, 1);
pub(super) const TRADES: [Trade; 8] = [
    company(
        "粮油购销有限公司",
        reason("粮食收购款", 1_500..18_000, 10),
        reason("大米", 60..400, 50),
    ),
    company("农资有限公司", WAGES, reason("化肥", 120..2_400, 500)),
    company("供电有限公司", WAGES, reason("电费", 30..450, 1)),
    company("自来水有限公司", WAGES, reason("水费", 12..90, 1)),
    company(
        "建筑工程有限公司",
        WAGES,
        reason("装修款", 1_000..20_000, 10_000),
    ),
    company(
        "驾驶培训有限公司",
        WAGES,
        reason("学费", 2_800..4_600, 10_000),
    ),
    cooperative(
        "生猪养殖专业合作社",
        reason("生猪收购款", 2_000..16_000, 10),
        reason("仔猪款", 600..4_000, 1_000),
    ),
    cooperative(
        "茶叶种植专业合作社",
        reason("鲜叶收购款", 200..6_000, 10),
        reason("茶苗款", 200..2_000, 1_000),
    ),
];
