//! The audit of the terms of an acquire, and of the parts of a bill. In each test, the limiter
//! applies one command, and the verifier sees another.

use ratequeue_limiter::{BillDetails, BillTerms};

use super::*;

impl Group {
    fn acquire_with(&mut self, lane: &str, terms: BillTerms) -> Command {
        let Command::Acquire(acquire) = self.acquire_tokens(lane, 0, 1) else { panic!() };
        Command::Acquire(Acquire { terms: terms.boxed(), ..acquire })
    }

    fn bill_first(&self, billed: &[(&str, u64)], details: BillDetails) -> Command {
        let (billed, details) = (Some(dimension_load(billed)), details.boxed());
        Command::Release(Release { billed, details, ..Release::new(self.leases[0], None) })
    }
}

#[test]
fn only_the_terms_of_an_acquire_justify_a_budget_that_is_skipped_or_that_rejects() {
    let paid = || BillTerms { paid: Some(vec![resource("tenant:acme")]), ..BillTerms::default() };
    let priced_by = |key| {
        let priced_by = Some(vec![PriceKey::new(key).unwrap()]);
        BillTerms { priced_by, ..BillTerms::default() }
    };
    let none = BillTerms::default;
    // Each case has the lane and the terms that are applied, those that are logged, and the breach.
    for (applied, logged, breach) in [
        (("acme", paid()), ("acme", none()), "not charged to its budget tenant:{lane}"),
        (("acme", none()), ("acme", paid()), "which its grant does not name"),
        (("default", none()), ("", none()), "which its grant does not name"),
        (("", none()), ("default", none()), "rejected a load of 1 without cause"),
        (("acme", priced_by("seconds")), ("acme", priced_by("input")), "without cause"),
    ] {
        let mut group = Group::with_budgets();
        let honest = group.acquire_with(applied.0, applied.1.clone());
        group.apply(0, vec![honest]);
        assert_eq!(group.breach_messages(), [""; 0]);

        let [applied, logged] = [applied, logged].map(|it| group.acquire_with(it.0, it.1));
        group.apply_tampered(applied, |command, _| *command = logged);
        group.assert_breach(breach);
    }
}

#[test]
fn each_part_of_a_bill_is_recounted() {
    let none = BillDetails::default;
    let guessed = |output| BillDetails { estimated_part: Some(tokens(0, output)), ..none() };
    let stated =
        |spend, estimated_spend| BillDetails { spend: Some(spend), estimated_spend, ..none() };
    let paid = |budgets| BillDetails { paid: Some(budgets), ..none() };
    let output = ("output", 100);
    // Each case has the bill that is applied, the one that is logged, and the breach.
    for (applied, logged, breach) in [
        ((output, guessed(30)), (output, guessed(20)), "estimated spend 300 instead of 200"),
        ((output, stated(7, None)), (output, stated(8, None)), "refunded 7493 in cap"),
        (
            (output, stated(7, Some(2))),
            (output, stated(7, Some(1))),
            "estimated spend 2 instead of 1",
        ),
        ((output, paid(vec![])), (output, none()), "spend of 0, but its prices give 1000"),
        (
            (output, paid(vec![])),
            (output, paid(vec![resource("tenant:acme")])),
            "refunded 6500 in cap of tenant:acme, but 7500 were due",
        ),
        ((("flex_output", 100), none()), (output, none()), "estimated 1 instead of 0"),
        ((("searches", 2), none()), (("searches", 3), none()), "billed searches 2 instead of 3"),
        (
            (("searches", 2), stated(0, None)),
            (("searches", 2), none()),
            r#"unpriced {} instead of {"searches"}"#,
        ),
    ] {
        let mut honest = Group::with_budgets();
        honest.apply(0, vec![honest.bill_first(&[applied.0], applied.1.clone())]);
        assert_eq!(honest.breach_messages(), [""; 0]);

        let mut group = Group::with_budgets();
        let [applied, logged] = [applied, logged].map(|it| group.bill_first(&[it.0], it.1));
        group.apply_tampered(applied, |command, _| *command = logged);
        group.assert_breach(breach);
    }
}
