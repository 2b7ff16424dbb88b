//! Runs the nested loops of a plan, and full joins.

use super::machine::{Flow, Machine, Next, at};
use super::plan::{Access, Plan, Step};
use crate::tree::Join;

impl<'q> Machine<'q> {
    pub(super) fn join(&self, plan: &Plan<'q>, next: Next<'_>) -> Flow {
        if self.all_hold(&plan.preconditions)? { self.steps(&plan.steps, next) } else { Ok(()) }
    }

    fn steps(&self, steps: &[Step<'q>], next: Next<'_>) -> Flow {
        let [step, inner @ ..] = steps else { return next() };
        self.check()?;
        let next: Next<'_> =
            &mut || if self.all_hold(&step.conditions)? { self.steps(inner, next) } else { Ok(()) };
        match &step.access {
            Access::Scan(scan) => scan.run(self, next),
            Access::Nullable { plan, columns } => {
                let mut has_match = false;
                self.join(plan, &mut || {
                    has_match = true;
                    next()
                })?;
                if has_match {
                    return Ok(());
                }
                self.load(columns, &[]);
                next()
            }
        }
    }

    pub(super) fn full_join(&self, join: &'q Join, next: Next<'_>) -> Flow {
        let plan = self.full_joins.get(join, &|| self.plan_full_join(join))?;
        let right = plan.right.store(self)?;
        let mut unmatched: Vec<_> = right.rows.iter().map(Some).collect();
        self.join(&plan.left, &mut || {
            let mut has_match = false;
            for &position in plan.right.candidates(self, &right)? {
                self.check()?;
                self.load(&plan.right.columns, at(&right.rows, position)?);
                if self.holds(join.condition.as_ref())? {
                    has_match = true;
                    unmatched.get_mut(position).and_then(Option::take);
                    next()?;
                }
            }
            if has_match {
                return Ok(());
            }
            self.load(&plan.right.columns, &[]);
            next()
        })?;
        self.load(&join.left.columns(), &[]);
        for row in unmatched.into_iter().flatten() {
            self.load(&plan.right.columns, row);
            next()?;
        }
        Ok(())
    }
}
