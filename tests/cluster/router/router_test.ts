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
    // To which server a client is sent.
    await runSteps(t, cluster, ROUTING_STEPS);
    // Real client programs and drivers.
    await runSteps(t, cluster, CLIENT_STEPS);
    // TLS that the router terminates, or passes through.
    await runTlsSteps(t, cluster);
    // Which kinds of session state move to a new primary.
    await runSessionStateSteps(t, cluster);
    // Logins, and the course of a move.
    await runSessionSteps(t, cluster);
  }));
