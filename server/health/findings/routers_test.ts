// Tests the findings about routers, which forward clients to PostgreSQL. Every node has a router. A standalone router
// runs on another host, and authenticates with a token. Each router regularly connects through itself (a self-test).
//
// Each test changes a healthy cluster of the primary n1 and the standbys n2 and n3. In a change, `measured` describes
// n1, and `each` any node by its ID. `clusterWith()` returns the status of the changed cluster, with its findings.
// `routerIn(state)` is a standalone router at 10.0.0.9 with the token "web", whose self-tests are in that state.

import { assert, assertEquals, assertMatch } from "@std/assert";
import { describeFinding } from "../../../cli/ctl/observe/findings.ts";
import type { FactsChange } from "../../../tests/kits/server/facts_kit.ts";
import { checkViewsAgree, clusterWith, notWritable, UNREACHABLE } from "../../../tests/kits/server/findings_kit.ts";
import { routerIn, routersWith } from "../../../tests/kits/server/router_poll_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { CONNECT_FAILURE_TEXTS } from "../../router/data_path/connect_failure.ts";
import { type SelfTestJson, UNTESTED } from "../../router/self_test/schemas.ts";
import { formatAdmitCommand } from "../../router/unadmitted.ts";
import type { FindingCode } from "../../status/finding_schemas.ts";
import type { Measured } from "../measure/facts.ts";
import { summarizeCluster } from "./summary.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const TIMED_OUT = CONNECT_FAILURE_TEXTS.timeout;
const FAILING = { state: "failing", error: "timed out", outages: 1 } as const;
/** Self-tests that fail on and off. `outages` counts the runs of failed tests in the last minute. */
const INTERMITTENT = { state: "intermittent", error: "timed out", outages: 2 } as const;
/** It expired in 1970. */
const EXPIRED_CERTIFICATE = { certificate_expires_at_ms: 1 };

/** What a node reports if the self-tests of its own router have this result. */
function ownRouter(selfTest: Partial<SelfTestJson>): Pick<Measured, "routers"> {
  return { routers: { selfTest: { ...UNTESTED, ...selfTest } } };
}

interface Case {
  readonly name: string;
  readonly change: FactsChange;
  /** The level of the cluster's health overview. */
  readonly level: "ok" | "warning";
  /** The code of the first finding, or null if there must be no finding. */
  readonly code: FindingCode | null;
  /** What that finding's text or command must mention. */
  readonly advice?: RegExp;
}

const CASES: readonly Case[] = [
  // The nodes' own routers.
  {
    name: "advises TLS for a router that fails without a certificate",
    change: { measured: { ...ownRouter(FAILING), routerLacksCertificate: true } },
    level: "warning",
    code: "router_failing",
    advice: /auto_tls/,
  },
  {
    name: "ignores a missing certificate while no self-test fails",
    change: { measured: { routerLacksCertificate: true } },
    level: "ok",
    code: null,
  },
  {
    name: "warns of a router that is full",
    change: { measured: ownRouter({ ...FAILING, is_full: true }) },
    level: "warning",
    code: "router_failing",
    advice: /node router/,
  },
  {
    name: "advises a restart for a router that hangs",
    change: { measured: { ...ownRouter(FAILING), isRouterHung: true } },
    level: "warning",
    code: "router_failing",
    advice: /systemctl restart pgraft/,
  },
  {
    name: "refers to the doctor for a router that fails for no known cause",
    change: { each: { 2: ownRouter(FAILING) } },
    level: "warning",
    code: "router_failing",
    advice: /health doctor/,
  },
  {
    name: "blames the router if only one standby's router fails on and off",
    change: { each: { 2: ownRouter(INTERMITTENT), 3: ownRouter({ state: "passing" }) } },
    level: "warning",
    code: "router_intermittent",
  },
  {
    name: "blames the router if no other standby's router is tested",
    // A drained router takes no clients, and does not test itself.
    change: { each: { 2: ownRouter(INTERMITTENT), 3: ownRouter({ state: "drained" }) } },
    level: "warning",
    code: "router_intermittent",
  },
  {
    name: "does not blame the primary after a single outage of all standbys' routers",
    change: { each: { 2: ownRouter({ ...INTERMITTENT, outages: 1 }), 3: ownRouter({ ...INTERMITTENT, outages: 1 }) } },
    level: "warning",
    code: "router_intermittent",
  },
  {
    name: "blames the primary if all standbys' routers had outages, and one had several",
    change: { each: { 2: ownRouter(INTERMITTENT), 3: ownRouter({ state: "passing", outages: 1 }) } },
    level: "warning",
    code: "primary_intermittent",
    advice: /pgraft ctl failover/,
  },
  {
    name: "warns of a router that cannot connect to a standby",
    change: {
      measured: {
        routers: { selfTest: null, unreachableStandbys: [{ member: 2, standalone: null, reason: TIMED_OUT }] },
      },
    },
    level: "warning",
    code: "router_standby_unreachable",
    advice: /health doctor/,
  },
  {
    name: "warns of a node's router that delays a switchover",
    change: { measured: { delayingRouters: { hasOwn: true, standalone: [] } } },
    level: "warning",
    code: "router_delay",
  },

  // Standalone routers.
  {
    name: "ignores standalone routers that pass, start or are drained",
    change: { cluster: { routers: routersWith(routerIn("passing"), routerIn("pending"), routerIn("drained")) } },
    level: "ok",
    code: null,
  },
  {
    name: "warns of standalone routers whose self-tests fail",
    change: { cluster: { routers: routersWith(routerIn("failing"), routerIn("failing", { address: "10.0.0.10" })) } },
    level: "warning",
    code: "standalone_router_failing",
    advice: /connection timed out.*10\.0\.0\.10/,
  },
  {
    name: "warns of a standalone router whose self-tests fail on and off",
    change: { cluster: { routers: routersWith(routerIn("intermittent")) } },
    level: "warning",
    code: "standalone_router_intermittent",
  },
  {
    name: "warns of a standalone router that sends no result",
    change: { cluster: { routers: routersWith(routerIn("unknown")) } },
    level: "warning",
    code: "standalone_router_untested",
  },
  {
    name: "warns of a standalone router whose certificate has expired",
    change: { cluster: { routers: routersWith(routerIn("passing", EXPIRED_CERTIFICATE)) } },
    level: "warning",
    code: "standalone_router_certificate",
  },
  {
    name: "only mentions a failing standalone router once contact with it is lost",
    change: { cluster: { routers: routersWith(routerIn("failing", { lost_ms: 6000 })) } },
    level: "ok",
    code: "standalone_router_lost",
  },
  {
    name: "warns of a standalone router that delays a switchover",
    change: {
      measured: { delayingRouters: { hasOwn: false, standalone: [{ caller: "token app", host: "10.0.0.9" }] } },
    },
    level: "warning",
    code: "router_delay",
    advice: /pgraft ctl token list/,
  },
];

for (const { name, change, level, code, advice } of CASES) {
  Deno.test(`the overview ${name}`, async (t) => {
    const cluster = clusterWith(change);

    const summary = summarizeCluster(cluster);

    const [first] = cluster.findings;
    assertEquals(summary.level, level);
    assertEquals(first?.code ?? null, code);
    if (advice) assertMatch(`${first?.text} $ ${first?.command}`, advice);
    // The headline of a healthy cluster has the backups' state, so the detail must not repeat it.
    if (level === "ok" && cluster.backup?.summary) assert(!summary.detail.includes(cluster.backup.summary));
    await assertWording(t, { headline: summary.text, text: first?.text, command: first?.command });
    // The command line, SQL and the metrics must show the same findings.
    await checkViewsAgree(t, change);
  });
}

Deno.test("standalone routers raise only one warning for each token and fault", () => {
  const ofWeb = Array.from({ length: 100 }, () => routerIn("failing", { token: "web", ...EXPIRED_CERTIFICATE }));
  const ofShop = routerIn("failing", { token: "shop" });

  const { findings } = clusterWith({ cluster: { routers: routersWith(...ofWeb, ofShop) } });

  // The self-tests of "web" and of "shop", and the certificates of "web".
  assertEquals(findings.map(({ code, severity }) => ({ code, severity })), [
    { code: "standalone_router_failing", severity: "warning" },
    { code: "standalone_router_failing", severity: "warning" },
    { code: "standalone_router_certificate", severity: "warning" },
  ]);
});

Deno.test("a standalone router's failing self-tests are a consequence of an unreachable primary", () => {
  const routers = routersWith(routerIn("failing"));

  const { findings } = clusterWith({
    each: { 1: { ...UNREACHABLE, role: "none" } },
    cluster: notWritable("primary_unresponsive", { routers }),
  });

  assertEquals(findings.map(({ code }) => code), ["node_unreachable"]);
  assert(findings[0]?.consequences.some(({ code }) => code === "standalone_router_failing"));
});

Deno.test("routers that cannot connect to a standby share one finding, which blames no node", async (t) => {
  // Six routers, which is one more than the text names.
  const unreachableStandbys = [1, 2, 3, 4, 5, 6].map((number) => ({
    member: 2,
    standalone: { caller: "token app", host: `10.0.1.${number}` },
    reason: TIMED_OUT,
  }));

  const { findings } = clusterWith({ measured: { routers: { selfTest: null, unreachableStandbys } } });

  assertEquals(findings.map(({ code }) => code), ["router_standby_unreachable"]);
  assertEquals(findings[0]?.member, null);
  assertEquals(findings[0]?.title, "several routers cannot connect to the standby n2");
  await assertWording(t, findings.map(({ title, text }) => ({ title, text })));
});

Deno.test("a router's report of an unreachable standby is ignored if that node is no standby", () => {
  const primaryId = 1;
  const unknownId = 99;
  const unreachableStandbys = [primaryId, unknownId].map((member) => ({ member, standalone: null, reason: TIMED_OUT }));

  const { findings } = clusterWith({ measured: { routers: { selfTest: null, unreachableStandbys } } });

  assertEquals(findings, []);
});

Deno.test("routers that no pg_hba rule admits share one warning, which names each once", async (t) => {
  const hasTls = true;
  const standalone = { caller: "token web", address: "10.1.0.5", command: formatAdmitCommand("10.1.0.5", hasTls) };
  const own = { caller: null, address: "10.2.0.3", command: formatAdmitCommand("10.2.0.3", hasTls) };

  const { findings } = clusterWith({
    each: {
      2: { routers: { selfTest: null, unadmitted: [standalone] } },
      3: { routers: { selfTest: null, unadmitted: [own, standalone] } },
    },
  });

  assertEquals(findings.map(({ code }) => code), ["hba_router_address"]);
  assertEquals(findings[0]?.severity, "warning");
  assertMatch(findings[0]?.title ?? "", /the routers at 10\.1\.0\.5 \(token web\), 10\.2\.0\.3 \(n3\)$/);
  await assertWording(t, findings.map(describeFinding));
});
