/** Messages about failovers and switchovers. */
export const FAILOVER = {
  isPrimary: /is the primary/,
};
