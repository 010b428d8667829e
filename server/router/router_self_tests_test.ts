// A router tests itself by connecting to the primary as a client would, and reports why that fails.
import { assertStringIncludes } from "@std/assert";
import { systemClock } from "../../base/mod.ts";
import { until } from "../../tests/kits/nodes/until.ts";
import { NEVER_MS, NO_TIMEOUTS, TEST_ROUTER_SETTINGS } from "../../tests/kits/server/router/router_kit.ts";
import { EMPTY_ROUTING_TABLE } from "./data_path/route_table.ts";
import { Router } from "./router.ts";

/** Too long for DNS, so its lookup fails without a query. */
const UNRESOLVABLE = "x".repeat(300);

/** Starts a router with self-tests, whose only route is to a primary on `host`. */
function startRouterFor(host: string): Promise<Router> {
  const primary = { member: 1, epoch: 1, host, name: host, port: 5432 };
  const table = { ...EMPTY_ROUTING_TABLE, epoch: 1, primary, why: "", maxLogins: 10 };
  const settings = { ...TEST_ROUTER_SETTINGS, ...NO_TIMEOUTS };
  return Router.start({
    settings: () => settings,
    certificates: null,
    access: { hba: "", guarded: [] }, // No pg_hba.conf rules, and no privileged roles.
    electionTimeoutMs: () => NEVER_MS,
    clock: systemClock(),
    source: {
      routes: () => ({ table, hba: new Map() }),
      confirm: () => Promise.resolve(),
      answer: () => Promise.resolve(null),
    },
    onReport: () => {},
    selfTest: { intervalMs: () => NEVER_MS, onChange: () => {} },
  });
}

Deno.test("the self-test fails with the host name of a primary that does not resolve", async () => {
  await using router = await startRouterFor(UNRESOLVABLE);

  const error = await until(() => Promise.resolve(router.selfTest?.error ?? null), { what: "the self-test fails" });

  // The error is truncated, so only the start of the name is compared.
  assertStringIncludes(error, UNRESOLVABLE.slice(0, 20));
});
