/** Upper bounds for the event loop delay. A snapshot may block the loop for at most 20 ms. */
export const DELAY_BUCKETS_SECONDS: readonly number[] = [
  0.001,
  0.002,
  0.005,
  0.01,
  0.02,
  0.05,
  0.1,
  0.2,
  0.5,
  1,
  2,
  5,
];

/** Upper bounds for requests and commits, which take from a fraction of a millisecond to a timeout. */
export const LATENCY_BUCKETS_SECONDS: readonly number[] = [
  0.0005,
  ...DELAY_BUCKETS_SECONDS,
  10,
];

/** Upper bounds for one write to disk: below a millisecond with a cache, seconds when it hangs. */
export const DISK_BUCKETS_SECONDS: readonly number[] = [
  0.00025,
  0.0005,
  0.001,
  0.002,
  0.004,
  0.008,
  0.016,
  0.032,
  0.064,
  0.128,
  0.256,
  0.512,
  1,
  2,
  8,
];
