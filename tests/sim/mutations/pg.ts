import type { PlantedBug } from "./patch.ts";
import { PG_EPOCH_BUGS } from "./pg_epoch.ts";
import { PG_SERVER_FAULT_BUGS } from "./pg_server_faults.ts";
import { PG_SEALING_BUGS } from "./pg_sealing.ts";
import { PG_UPGRADE_BUGS } from "./pg_upgrade.ts";

/** Bugs in `pg/cluster`, `pg/policy` and `pg/agent`. The simulator runs its scenarios first, then seeds. */
export const PG_BUGS: readonly PlantedBug[] = [
  ...[...PG_SEALING_BUGS, ...PG_EPOCH_BUGS, ...PG_SERVER_FAULT_BUGS].map((bug): PlantedBug => ({
    ...bug,
    simulator: "pg",
  })),
  ...PG_UPGRADE_BUGS.map((bug): PlantedBug => ({ ...bug, simulator: "upgrade" })),
];
