import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { BASIC_SESSION_STEPS, SESSION_FLAGS } from "./sessions.ts";

Deno.test("through the routers of three nodes:", (t) =>
  withSessionCluster(
    { flags: { ...LONG_TIMEOUT_FLAGS, ...SESSION_FLAGS } },
    (cluster) => runSteps(t, cluster, BASIC_SESSION_STEPS),
  ));
