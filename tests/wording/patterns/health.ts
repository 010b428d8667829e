/** Health findings and status summaries. */
export const HEALTH = {
  healthy: /^Healthy/,
  unreachable: /is unreachable|is not responding/,
};
