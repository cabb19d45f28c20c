//! Opens and funds the accounts of a load, evenly across units, and starts the load.

use dujiang_bank_domain::{Currency, Money};
use dujiang_hooks::journal::Outcome;
use dujiang_types::{Code, Failure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::generator::BankGenerator;
use super::mix::Mix;
use crate::load::{Client, Load, Options, RetryPolicy};
use crate::request::Request;

/// The name of every load customer. All share one name, because the simulated counterparty pays back to any account
/// under the name of the payer.
const CUSTOMER_NAME: &str = "Load Customer";
const CONCURRENCY: usize = 16;
const DEPOSIT_MINOR: i64 = 10_000_000;
/// The initial deposit, in minor units, of one in every `LOW_DEPOSIT_EVERY` test accounts. It is low, so that the load
/// also causes rejections for insufficient funds.
const LOW_DEPOSIT_MINOR: i64 = 3_000;
const LOW_DEPOSIT_EVERY: usize = 16;
const OVERDRAFT_MINOR: i64 = 50_000;
const OVERDRAFT_EVERY: usize = 5;

/// Opens and funds about `accounts` test accounts, at least two per unit, and starts a load that sends the operations
/// of `mix` between them. The load runs in the background until it is stopped.
pub async fn start(options: &Options, accounts: u32, mix: Mix) -> Result<Load<Request>, Failure> {
    let client = options.client()?;
    // The setup must succeed even if the load's clients give up early.
    let setup = client.fork(RetryPolicy::default())?;
    let per_unit = (accounts as usize)
        .div_ceil(options.environment.units.len())
        .max(2);
    let mut accounts = Vec::new();

    for customers in client.routing_keys(&options.run, per_unit) {
        let openings = customers
            .into_iter()
            .enumerate()
            .map(|(index, customer)| open_funded(&setup, index, customer));
        accounts.push(
            stream::iter(openings)
                .buffered(CONCURRENCY)
                .try_collect()
                .await?,
        );
    }

    Ok(Load::spawn(
        options,
        client,
        BankGenerator::new(options.seed, mix, accounts),
    ))
}

async fn open_funded(client: &Client, index: usize, customer: String) -> Result<String, Failure> {
    let limit_minor = if index.is_multiple_of(OVERDRAFT_EVERY) {
        -OVERDRAFT_MINOR
    } else {
        0
    };
    let minor = if index % LOW_DEPOSIT_EVERY == 1 {
        LOW_DEPOSIT_MINOR
    } else {
        DEPOSIT_MINOR
    };

    let account = open_account(client, index, &customer, limit_minor).await?;
    let deposit = Request::Deposit {
        account: account.clone(),
        amount: Money::new(minor, Currency::CNY),
    };
    client
        .require(&format!("{customer}-deposit"), index, &deposit)
        .await?;

    Ok(account)
}

/// Creates a customer with one account, and returns the account number. Repeating the call for the same customer opens
/// no second account.
pub(crate) async fn open_account(
    client: &Client,
    gateway_index: usize,
    customer: &str,
    limit_minor: i64,
) -> Result<String, Failure> {
    let request = Request::OpenCustomer {
        customer: customer.to_owned(),
        name: CUSTOMER_NAME.to_owned(),
    };
    client
        .require(&format!("{customer}-open"), gateway_index, &request)
        .await?;

    let request = Request::OpenAccount {
        customer: customer.to_owned(),
        currency: Currency::CNY,
        limit_minor,
    };
    let mut key = format!("{customer}-account");
    match client.perform(&key, gateway_index, &request).await? {
        Outcome::Acknowledged(receipt) => return Ok(receipt.account.unwrap_or_default()),
        // A bank in production requires KYC.
        Outcome::Rejected { code, .. } if code == Code::Rejected => {
            verify(client, gateway_index, customer).await?;
            key = format!("{customer}-verified-account");
        }
        // The request below reports the failure.
        _ => {}
    }

    let receipt = client.require(&key, gateway_index, &request).await?;
    Ok(receipt.account.unwrap_or_default())
}

async fn verify(client: &Client, gateway_index: usize, customer: &str) -> Result<(), Failure> {
    let document = Request::AddDocument {
        customer: customer.to_owned(),
    };
    client
        .require(&format!("{customer}-document"), gateway_index, &document)
        .await?;

    let verification = Request::VerifyCustomer {
        customer: customer.to_owned(),
    };
    client
        .require(&format!("{customer}-verify"), gateway_index, &verification)
        .await
        .map(drop)
}
