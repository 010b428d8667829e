// A real Prometheus scrapes the cluster and evaluates the shipped alert rules. `shows()` waits until a PromQL query has
// a result. The steps share one cluster and run in order.

import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { makeAuthority, withCertificates } from "../../kits/certificates/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { createTestRepository } from "../../kits/postgres/backup_kit.ts";
import { authorityFileOf, connectPostgres, type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import {
  ALERT_RULES,
  DASHBOARD_ROWS,
  hasPrometheus,
  outputOfScript,
  selectorsOf,
  startPrometheus,
  type TestPrometheus,
} from "../../tools/docs/monitoring/mod.ts";

const CERTIFICATE_LIFE_MS = 7 * 86_400_000;
const START_MS = 180_000;
/** After this long, another session is opened: a change of primary may have ended the first. */
const SESSION_MS = 15_000;
/** Alerts that the test's certificate, or a full or busy machine, may raise. */
const IGNORED_ALERTS = "Pgraft(CertificateExpiresSoon|Disk.*|NodeOverloaded|FrequentElections|PrimaryChanged)";

type Step = (cluster: PgCluster, prometheus: TestPrometheus) => Promise<void>;

/** Returns the PromQL selector of a firing alert. */
function firing(alert: string, labels = ""): string {
  return `ALERTS{alertname="Pgraft${alert}",alertstate="firing",${labels}}`;
}

async function sendRequest(cluster: PgCluster, method: "POST" | "PUT", path: string, body: object): Promise<void> {
  const response = await cluster.node(1).agent.client.request(method, path, body);
  if (response.kind !== "ok") throw new Error(response.detail);
}

const STEPS: Readonly<Record<string, Step>> = {
  "every rule finds its series, and a healthy cluster raises no alert": async (cluster, { shows, healthyRules }) => {
    const scrape = docBlock("docs/operate/monitoring.md#scrape", {
      "pg1:8008": cluster.node(1).agent.api,
      "/etc/pgraft/ca.crt": authorityFileOf(cluster.node(1).agent),
    });
    assertMatch(await outputOfScript(scrape), /^pgraft_cluster_writable [01]$/m);

    await shows("sum(pgraft_cluster_writable) == 3");
    await shows("min(pgraft_cluster_failover_candidates) == 2");
    await shows("sum(pgraft_postgresql_slot_active) == 2");
    await shows("count(0 < pgraft_disk_free_bytes < pgraft_disk_size_bytes) == 9");

    for (const { expr } of ALERT_RULES) {
      for (const selector of selectorsOf(expr)) {
        // A finding has a series only while it holds.
        if (!selector.startsWith("pgraft_findings")) await shows(selector);
      }
    }
    assertEquals(await healthyRules(), ALERT_RULES.map(({ name }) => name));

    await shows(firing("CertificateExpiresSoon", 'node="node1"'));
    await shows(`absent(ALERTS{alertname!~"${IGNORED_ALERTS}"})`);
  },

  "a killed primary raises alerts until it is back": async (cluster, { shows }) => {
    const { primary, epoch } = await cluster.settled();

    await primary.kill();
    await shows(firing("NodeDown", `instance="${primary.agent.api}"`));
    await shows(firing("NoSpareNode"));
    await shows(`pgraft_postgresql_epoch > ${epoch}`);
    await shows("max(pgraft_cluster_failover_candidates) == 1");

    primary.restart();
    await cluster.settled();
    await shows(`absent(ALERTS{alertname!~"${IGNORED_ALERTS}"})`);
  },

  "every panel of the dashboard has data": async (cluster, { shows }) => {
    const address = { host: "127.0.0.1", port: cluster.node(1).router.readWrite };
    await until(async () => {
      using _session = await connectPostgres({ address });
      return await shows("pgraft_router_sessions offset 1s", SESSION_MS);
    }, { what: "a routed session is scraped" });

    // This cluster defines no failure domains. tests/install/docs/failure_domains_test.ts reads those metrics.
    const { "Zones and sites": _, ...rows } = DASHBOARD_ROWS;
    for (const { kind, expr } of Object.values(rows).flat()) {
      const query = expr.replaceAll("$job", "pgraft").replaceAll("$__rate_interval", "1m");
      await shows(kind === "graph" ? `(${query})[5m:1s]` : query);
    }
  },

  "maintenance, a pending restart and a pause each raise an alert": async (cluster, { shows }) => {
    await until(async () => {
      for (const { id } of await cluster.standbys()) {
        await sendRequest(cluster, "PUT", `/v1/nodes/${id}/maintenance`, { maintenance: true });
      }
      await sendRequest(cluster, "POST", "/v1/config", { parameters: { shared_buffers: "24MB" } });
      return true;
    }, { what: "the changes are made" });

    await shows(firing("RestartPending"));
    await shows(firing("LongMaintenance"));
    await shows(firing("NoFailoverCandidate"));

    await until(() => sendRequest(cluster, "POST", "/v1/pause", {}), { what: "failover is paused" });
    await shows(firing("FailoverPaused"));
  },

  "a lost quorum raises alerts": async (cluster, { shows, healthyRules }) => {
    await Promise.all([cluster.node(1).kill(), cluster.node(2).kill()]);
    await shows(firing("NotWritable"));
    await shows(firing("NoLeader"));
    await healthyRules();
  },
};

Deno.test({
  name: "monitoring with Prometheus (needs prometheus)",
  ignore: !hasPrometheus(),
  fn: (t) =>
    withCertificates(async (directory) => {
      const { ca, issue } = await makeAuthority(directory);
      const files = await issue("members", { lifeMs: CERTIFICATE_LIFE_MS });
      const flags = {
        // On a busy machine, only the kill should change the primary.
        "raft-election-timeout": "3s",
      };
      await using target = await createTestRepository();

      await withPgCluster({
        flags: { ...flags, ...target.flags },
        certificateOf: () => ({ ...files, ca }),
        readyTimeoutMs: START_MS,
      }, async (cluster) => {
        await using prometheus = await startPrometheus(
          join(cluster.root, "prometheus"),
          cluster.nodes.map(({ agent }) => agent.api),
          authorityFileOf(cluster.node(1).agent),
        );
        for (const [name, step] of Object.entries(STEPS)) {
          if (!await t.step(name, () => step(cluster, prometheus))) throw new Error(`Failed: ${name}`);
        }
      });
    }),
});
