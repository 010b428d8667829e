/** Errors and warnings of the Raft library. */
export const RAFT = {
  newerFormat: "Upgrade pgraft",
};
