import type { PlantedBug } from "./patch.ts";
import { DRIVER_BUGS } from "./raft_driver.ts";
import { ELECTION_BUGS } from "./raft_elections.ts";
import { MEMBERSHIP_BUGS } from "./raft_membership.ts";
import { READ_BUGS } from "./raft_reads.ts";
import { REPLICATION_BUGS } from "./raft_replication.ts";
import { SNAPSHOT_BUGS } from "./raft_snapshots.ts";

/** Any new fault changes which seed catches a bug, so the limit is generous. A trial ends at the first that does. */
const MAX_SEEDS = 5000;

/** Bugs in the Raft library, each of a known kind. */
export const RAFT_BUGS: readonly PlantedBug[] = [
  ...ELECTION_BUGS,
  ...REPLICATION_BUGS,
  ...READ_BUGS,
  ...MEMBERSHIP_BUGS,
  ...SNAPSHOT_BUGS,
  ...DRIVER_BUGS,
].map((bug) => ({ ...bug, seeds: MAX_SEEDS }));
