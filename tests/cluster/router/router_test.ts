// Runs the router's steps for routing, client programs, TLS and session migration on one shared cluster.

import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { CLIENT_STEPS } from "./clients.ts";
import { ROUTING_STEPS } from "./routing.ts";
import { SESSION_FLAGS, SESSION_STEPS } from "./sessions.ts";
import { TLS_STEPS } from "./tls.ts";

const OPTIONS = {
  hba: ["hostssl replication postgres 127.0.0.1/32 scram-sha-256"],
  flags: {
    ...LONG_TIMEOUT_FLAGS,
    ...SESSION_FLAGS,
  },
};

Deno.test("through the routers of three nodes:", (t) =>
  withSessionCluster(
    OPTIONS,
    (cluster) => runSteps(t, cluster, [...ROUTING_STEPS, ...CLIENT_STEPS, ...TLS_STEPS, ...SESSION_STEPS]),
  ));
