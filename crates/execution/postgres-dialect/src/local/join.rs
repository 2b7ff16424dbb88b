//! Runs the nested loops of a plan, and full joins.

use super::counts::Place;
use super::machine::{Flow, Machine, Next, at};
use super::plan::{Access, FullJoin, Loops, Step};

impl<'q> Machine<'q> {
    pub(super) fn join(&self, loops: &'q Loops<'q>, next: Next<'_>) -> Flow {
        if self.all_hold(&loops.preconditions)? { self.steps(&loops.steps, next) } else { Ok(()) }
    }

    fn steps(&self, steps: &'q [Step<'q>], next: Next<'_>) -> Flow {
        let [step, inner @ ..] = steps else { return next() };
        self.check()?;
        self.count_run(step, Place::Step);
        let next: Next<'_> = &mut || {
            if !self.all_hold(&step.conditions)? {
                return Ok(());
            }
            self.count_row(step, Place::Step);
            self.steps(inner, next)
        };
        match &step.access {
            Access::Scan(scan) => scan.run(self, next),
            Access::Nullable { loops, columns } => {
                let mut has_match = false;
                self.join(loops, &mut || {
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

    pub(super) fn full_join(&self, plan: &'q FullJoin<'q>, next: Next<'_>) -> Flow {
        let join = plan.join;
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
