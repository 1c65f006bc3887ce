//! Logarithmic axes: on them half and double are equally far from 1, and figures of very different sizes fit.

/// Most intervals between the ticks of an axis.
const INTERVALS_MAX: usize = 8;

/// From values to positions.
pub(super) struct Axis {
    low: f64,
    high: f64,
    /// The positions of `low` and `high`.
    ends: [f64; 2],
    /// The powers of the base that have a grid line.
    pub(super) ticks: Vec<f64>,
}

impl Axis {
    /// From one power of `base` to another, around all positive values.
    pub(super) fn around(values: impl IntoIterator<Item = f64>, base: f64, ends: [f64; 2]) -> Axis {
        let powers: Vec<f64> = values.into_iter().map(|value| value.log(base)).filter(|p| p.is_finite()).collect();
        let first = powers.iter().copied().reduce(f64::min).unwrap_or(0.0).floor() as i32;
        let last = (powers.iter().copied().reduce(f64::max).unwrap_or(0.0).ceil() as i32).max(first + 1);
        let step = ((last - first) as usize).div_ceil(INTERVALS_MAX) as i32;
        let ticks = (first..=last).filter(|power| power % step == 0).map(|power| base.powi(power)).collect();
        Axis { low: base.powi(first), high: base.powi(last), ends, ticks }
    }

    /// With a tick at each of these rising values, and some room at both ends.
    pub(super) fn of_ticks(ticks: Vec<f64>, ends: [f64; 2]) -> Axis {
        let [first, last] = [ticks.first(), ticks.last()].map(|tick| tick.copied().unwrap_or(1.0));
        Axis { low: first / 1.4, high: last * 1.4, ends, ticks }
    }

    /// Where a value lies; zero is at the low end.
    pub(super) fn at(&self, value: f64) -> f64 {
        let part = (value.max(self.low) / self.low).ln() / (self.high / self.low).ln();
        self.ends[0] + part * (self.ends[1] - self.ends[0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_and_double_are_equally_far_from_one() {
        let axis = Axis::around([0.3, 0.0, 3.0], 2.0, [0.0, 400.0]);
        assert_eq!(axis.ticks, [0.25, 0.5, 1.0, 2.0, 4.0]);
        assert_eq!([0.0, 0.5, 1.0, 2.0].map(|value| axis.at(value).round()), [0.0, 100.0, 200.0, 300.0]);
    }

    #[test]
    fn a_wide_axis_has_fewer_ticks_and_keeps_that_of_one() {
        assert_eq!(Axis::around([0.5, 400.0], 2.0, [0.0, 1.0]).ticks, [1.0, 4.0, 16.0, 64.0, 256.0]);
    }
}
