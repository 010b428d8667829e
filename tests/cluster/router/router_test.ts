// Tests the router, pgraft's proxy on each node, with real PostgreSQL servers. Starting a cluster is slow, so the steps
// of five files share one and run in order. Each step finds the current primary itself, since some of them change it.

import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { CLIENT_STEPS } from "./clients.ts";
import { ROUTING_STEPS } from "./routing.ts";
import { runSessionSteps, SESSION_FLAGS } from "./sessions.ts";
import { runSessionStateSteps } from "./states.ts";
import { runTlsSteps } from "./tls.ts";

const OPTIONS = {
  // For the step that runs pg_receivewal.
  hba: ["hostssl replication postgres 127.0.0.1/32 scram-sha-256"],
  flags: { ...LONG_TIMEOUT_FLAGS, ...SESSION_FLAGS },
};

Deno.test("through the routers of three nodes:", (t) =>
  withSessionCluster(OPTIONS, async (cluster) => {
    await runSteps(t, cluster, ROUTING_STEPS);
    await runSteps(t, cluster, CLIENT_STEPS);
    await runTlsSteps(t, cluster);
    await runSessionStateSteps(t, cluster);
    await runSessionSteps(t, cluster);
  }));
