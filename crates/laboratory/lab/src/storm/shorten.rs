//! Looks for a shorter list of faults that still fails.

/// Leaves out all faults, then halves, quarters and so on, and keeps each list that `fails`. Calls it at most `runs`
/// times. A storm does not repeat exactly, so the result has failed once, but a shorter list may fail too.
pub async fn shorten<T: Clone>(mut faults: Vec<T>, runs: u32, mut fails: impl AsyncFnMut(&[T]) -> bool) -> Vec<T> {
    let mut part = faults.len();
    // Later faults go first, since those after the violation cannot be its cause.
    let mut end = faults.len();
    let mut run = 0;
    while run < runs {
        if end == 0 {
            if part <= 1 || faults.is_empty() {
                break;
            }
            part = part.min(faults.len()).div_ceil(2);
            end = faults.len();
        }

        let begin = end.saturating_sub(part);
        let rest = [&faults[..begin], &faults[end..]].concat();
        // The first run has tried the empty list.
        if run == 0 || !rest.is_empty() {
            run += 1;
            if fails(&rest).await {
                faults = rest;
            }
        }
        end = begin;
    }

    faults
}

#[cfg(test)]
mod tests {
    use super::shorten;

    #[tokio::test]
    async fn only_the_faults_that_the_failure_needs_remain() {
        let fails = async |faults: &[u8]| faults.contains(&3) && faults.contains(&11);
        assert_eq!(shorten((0..20).collect(), 99, fails).await, [3, 11]);
        assert_eq!(shorten((0..40).collect(), 2, fails).await, Vec::from_iter(0..20));
    }
}
