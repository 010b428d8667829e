/**
 * Tests the shipped alert rules and dashboard with a real Prometheus, in which alerts fire without delay.
 *
 * `shows()` waits until a PromQL query has a result. The steps share a cluster of three nodes and run in order. Each
 * fault stays in place for the later steps, unless one of them says that it ends.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { makeAuthority, withCertificates } from "../../kits/certificates/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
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

/** Short enough to raise the alert about expiry. */
const CERTIFICATE_LIFE_MS = 7 * 86_400_000;
const START_TIMEOUT_MS = 180_000;
/** After this long, another session is opened: a change of primary may have ended the first. */
const SESSION_MS = 15_000;
/** Alerts that the test's certificate, or a full or busy machine, may raise. */
const IGNORED_ALERTS = "Pgraft(CertificateExpiresSoon|Disk.*|NodeOverloaded|FrequentElections|PrimaryChanged)";
const NO_ALERT = `absent(ALERTS{alertname!~"${IGNORED_ALERTS}"})`;

type Step = (cluster: PgCluster, prometheus: TestPrometheus) => Promise<void>;

/** Returns the PromQL selector of a firing alert. */
function firing(alert: string, labels = ""): string {
  return `ALERTS{alertname="Pgraft${alert}",alertstate="firing",${labels}}`;
}

async function postUntilAccepted(cluster: PgCluster, path: string, body: object): Promise<void> {
  const { client } = cluster.node(1).agent;
  await until(async () => okValue(await client.request("POST", path, body)), { what: `POST ${path} succeeds` });
}

/** Keeps a session open through a router until Prometheus has seen it, so that the panels about routers have data. */
async function untilRoutedSessionScraped(cluster: PgCluster, { shows }: TestPrometheus): Promise<void> {
  const address = { host: "127.0.0.1", port: cluster.node(1).router.readWrite };
  await until(async () => {
    using _session = await connectPostgres({ address });
    return await shows("pgraft_router_sessions offset 1s", SESSION_MS);
  }, { what: "a routed session is scraped" });
}

const STEPS: Readonly<Record<string, Step>> = {
  "the documented command scrapes a node": async (cluster) => {
    const { agent } = cluster.node(1);
    const scrape = docBlock("docs/operate/monitoring.md#scrape", {
      "pg1:8008": agent.api,
      "/etc/pgraft/ca.crt": authorityFileOf(agent),
    });

    assertMatch(await outputOfScript(scrape), /^pgraft_cluster_writable [01]$/m);
  },

  "the metrics describe a healthy primary with two standbys": async (_cluster, { shows }) => {
    // Each of the three nodes reports 1. Each standby is a candidate, and has an active slot on the primary.
    await shows("sum(pgraft_cluster_writable) == 3");
    await shows("min(pgraft_cluster_failover_candidates) == 2");
    await shows("sum(pgraft_postgresql_slot_active) == 2");
  },

  "each node reports the free space of its three directories": async (_cluster, { shows }) => {
    // Three nodes, each with the directories of pgraft, of PostgreSQL and of its WAL.
    await shows("count(0 < pgraft_disk_free_bytes < pgraft_disk_size_bytes) == 9");
  },

  "every series that an alert rule reads exists": async (_cluster, { shows }) => {
    const selectors = ALERT_RULES.flatMap(({ expr }) => [...selectorsOf(expr)]);

    // A finding, which is a problem that pgraft has diagnosed, has a series only while it lasts.
    for (const selector of selectors.filter((selector) => !selector.startsWith("pgraft_findings"))) {
      await shows(selector);
    }
  },

  "every alert rule is evaluated without an error": async (_cluster, { healthyRules }) => {
    assertEquals(await healthyRules(), ALERT_RULES.map(({ name }) => name));
  },

  "a certificate that expires in a week raises an alert": async (_cluster, { shows }) => {
    await shows(firing("CertificateExpiresSoon", 'node="node1"'));
  },

  "a healthy cluster raises no other alert": async (_cluster, { shows }) => {
    await shows(NO_ALERT);
  },

  "a killed primary shows in the alerts and the metrics": async (cluster, { shows }) => {
    const { primary, epoch } = await cluster.settled();

    await primary.kill();

    await shows(firing("NodeDown", `instance="${primary.agent.api}"`));
    await shows(firing("NoSpareNode"));
    // The epoch grows whenever a primary is appointed.
    await shows(`pgraft_postgresql_epoch > ${epoch}`);
    // One of the two standbys has become the primary.
    await shows("max(pgraft_cluster_failover_candidates) == 1");
  },

  "those alerts end when the node is back": async (cluster, { shows }) => {
    const killed = present(cluster.nodes.find(({ agent }) => !agent.isUp()), "the killed node");

    killed.restart();
    await cluster.settled();

    await shows(NO_ALERT);
  },

  "every panel of the dashboard has data": async (cluster, prometheus) => {
    await untilRoutedSessionScraped(cluster, prometheus);
    // This cluster defines no failure domains. tests/install/docs/failure_domains_test.ts reads those metrics.
    const { "Zones and sites": _, ...rows } = DASHBOARD_ROWS;

    for (const { kind, expr } of Object.values(rows).flat()) {
      // Grafana would fill in these variables. A graph needs data at any time in its range, and other panels now.
      const query = expr.replaceAll("$job", "pgraft").replaceAll("$__rate_interval", "1m");
      await prometheus.shows(kind === "graph" ? `(${query})[5m:1s]` : query);
    }
  },

  "maintenance on all standbys raises alerts": async (cluster, { shows }) => {
    await until(async () => {
      for (const { id } of await cluster.standbys()) {
        okValue(
          await cluster.node(1).agent.client.request("PUT", `/v1/nodes/${id}/maintenance`, { maintenance: true }),
        );
      }
    }, { what: "the standbys are in maintenance" });

    await shows(firing("LongMaintenance"));
    await shows(firing("NoFailoverCandidate"));
  },

  "a parameter that needs a restart raises an alert": async (cluster, { shows }) => {
    await postUntilAccepted(cluster, "/v1/config", { parameters: { shared_buffers: "24MB" } });

    await shows(firing("RestartPending"));
  },

  "a pause of automatic failover raises an alert": async (cluster, { shows }) => {
    await postUntilAccepted(cluster, "/v1/pause", {});

    await shows(firing("FailoverPaused"));
  },

  "a lost quorum raises alerts": async (cluster, { shows }) => {
    await Promise.all([cluster.node(1).kill(), cluster.node(2).kill()]);

    await shows(firing("NotWritable"));
    await shows(firing("NoLeader"));
  },

  "the alert rules are still evaluated without an error": async (_cluster, { healthyRules }) => {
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
      // The rules and panels about backups need a repository.
      await using repository = await createTestRepository();

      await withPgCluster({
        // With this timeout only the kill changes the primary, even on a busy machine.
        flags: { "raft-election-timeout": "3s", ...repository.flags },
        certificateOf: () => ({ ...files, ca }),
        readyTimeoutMs: START_TIMEOUT_MS,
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
