import { withPgCluster } from "../../kits/postgres/mod.ts";
import { PATRONI_API_STEPS } from "./patroni_api_steps.ts";
import { RAMD_API_STEPS } from "./ramd_api_steps.ts";

const FLAGS = {
  // On a busy machine, only the test should change the primary.
  "raft-election-timeout": "3s",
  "api-metrics-aliases": "all",
  "api-open-patroni-status": "true",
};

Deno.test("clients that were made for Patroni or ramd", (t) =>
  withPgCluster({ flags: FLAGS }, async (cluster) => {
    const steps = { ...PATRONI_API_STEPS, ...RAMD_API_STEPS };
    for (const [name, run] of Object.entries(steps)) {
      await t.step(name, () => run(cluster));
    }
  }));
