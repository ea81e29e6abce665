//! Tests the billing guarantee (G17) that overage is billed only if it is really owed. The model has no estimates: it
//! pays each call's real cost at the time of its check, from what the key had then.

use proptest::{prelude::*, sample::Index};

use crate::kit::{Shard, billing::quota_keeping_periods, plans::HOUR_US};

#[derive(Debug, Clone)]
enum Step {
    Call { real: u64, excess: u64 },
    Settle(Index),
    Buy(u64),
    Upgrade,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0_u64..15, 1_u64..60).prop_map(|(real, excess)| Step::Call { real, excess }),
        5 => any::<Index>().prop_map(Step::Settle),
        3 => (1_u64..40).prop_map(Step::Buy),
        1 => Just(Step::Upgrade),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases.max(1_000), ..ProptestConfig::default() })]

    #[test]
    fn no_overage_is_billed_that_exact_estimates_would_have_avoided(steps in prop::collection::vec(step(), 1..20)) {
        let mut shard = Shard::dated(quota_keeping_periods(9, "10/day+unlimited", &[("pro", "40/day+unlimited")]));
        let (mut funds, mut upgrade, mut owed, mut open) = (10_u64, 30, 0, Vec::new());
        for (number, step) in steps.iter().enumerate() {
            let id = number.to_string();
            shard.now += 1_000;
            match *step {
                Step::Call { real, excess } => {
                    shard.reserve(&id, real + excess, HOUR_US);
                    (owed, funds) = (owed + real.saturating_sub(funds), funds.saturating_sub(real));
                    open.push((id, real));
                }
                Step::Settle(_) if open.is_empty() => {}
                Step::Settle(which) => {
                    let (id, real) = open.remove(which.index(open.len()));
                    shard.settle_at(&id, real);
                }
                Step::Buy(units) => {
                    shard.add_credits(&id, units, None);
                    funds += units;
                }
                Step::Upgrade => {
                    shard.assign(Some("pro"));
                    funds += std::mem::take(&mut upgrade);
                }
            }
        }
        open.iter().for_each(|(id, real)| _ = shard.settle_at(id, *real));
        prop_assert_eq!(shard.history().pop().map_or(0, |period| period.count.overage), owed);
    }
}
