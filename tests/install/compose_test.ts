/**
 * Follows docs/start/docker.md with the project's compose.yaml.
 *
 * @module
 */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import type { BackupsJson } from "../../server/backup/schemas.ts";
import { freePort } from "../kits/base/ports.ts";
import {
  assertNoRowLost,
  containerTest,
  DOCKER_PROGRAMS,
  type DockerShell,
  openDockerShell,
  queryWhenOpen,
  startRoutedLedger,
  type TestContainer,
  untilContainersServe,
  untilInContainers,
} from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { until } from "../kits/nodes/mod.ts";
import type { WireAddress } from "../kits/postgres/mod.ts";
import { openTestSession, OVER_TLS } from "../kits/postgres/session_kit.ts";
import { followGuides } from "./docs/guides.ts";

const SCRIPT_TIMEOUT = "240s";

function nodesOf({ container }: DockerShell): TestContainer[] {
  return [1, 2, 3].map((id) => container(`pg${id}`));
}

async function writeSecrets(shell: DockerShell, port: number): Promise<WireAddress & { password: string }> {
  await shell.run(docBlock("docs/start/docker.md#secrets"));
  return { host: "127.0.0.1", port, password: await shell.run(". ./.env; echo $POSTGRES_PASSWORD") };
}

containerTest("compose.yaml runs a cluster behind one address", DOCKER_PROGRAMS, async (t) => {
  const [port, uiPort] = [freePort(), freePort()];
  await using shell = await openDockerShell({ POSTGRES_PORT: String(port), UI_PORT: String(uiPort) });

  // It refuses to start without secrets.
  await assertRejects(() => shell.run("docker compose up"), Error, "in the .env file");
  const address = await writeSecrets(shell, port);

  await shell.run(docBlock("docs/start/docker.md#up"));
  const nodes = nodesOf(shell);
  await untilContainersServe(nodes);
  assertMatch(await shell.run(docBlock("docs/start/docker.md#look")), /pg3[^]*CREATE TABLE/);
  await using ledger = await startRoutedLedger([address]);

  await t.step("the first start and ctl ui print sign-in links for the web UI", async () => {
    const sources = [
      ["docker compose logs pg1 2>&1", "read"],
      [docBlock("docs/start/docker.md#page"), "administer"],
    ] as const;
    for (const [script, permission] of sources) {
      const [page, link] = /(http\S*)#link=(\S*)/.exec(await shell.run(script))?.slice(1) ?? [];
      assertEquals(page, `http://localhost:${uiPort}/ui`);

      const call = async (method: string, path: string, secret?: string): Promise<Record<string, string>> =>
        await (await fetch(`http://127.0.0.1:${uiPort}/v1/${path}`, {
          method,
          headers: { authorization: `Bearer ${secret}` },
        })).json();
      const { token } = await call("POST", "ui/session", link);
      await until(async () => (await call("GET", "overview", token)).permission === permission || null, {
        what: `the token can ${permission}`,
      });
    }
  });

  await t.step("replication uses TLS, and a client can verify the shared names", async () => {
    await shell.run(docBlock("docs/start/docker.md#authority"));
    for (const host of ["db", "router"]) {
      const login = `host=${host} port=7432 sslmode=verify-full sslrootcert=/tmp/ca.crt`;
      const sql = "select bool_and(ssl) from pg_stat_ssl join pg_stat_replication using (pid)";
      assertEquals(
        await shell.run(
          `docker compose exec -T pg2 sh -c 'cat > /tmp/ca.crt; PGPASSWORD=$POSTGRES_PASSWORD psql "${login}" -Atc "${sql}"' < ca.crt`,
        ),
        "t",
      );
    }
  });

  await t.step("no row is lost when the primary's container is killed", async () => {
    await ledger.untilAcknowledged(20);
    const primary = nodes.indexOf(await untilContainersServe(nodes));
    const name = `pg${primary + 1}`;

    await shell.run(docBlock("docs/start/docker.md#kill", { pg1: name }));
    await assertNoRowLost(ledger, address);

    await shell.run(docBlock("docs/start/docker.md#back", { pg1: name }));
    await untilContainersServe(nodes);
  });

  await t.step("a session survives a rolling update of the nodes", async () => {
    await using session = await openTestSession(port, { ...OVER_TLS, user: "postgres", password: address.password });
    await session.value("set app.tenant = 'a'");

    const before = ledger.rows().length;
    await shell.run(docBlock("docs/start/docker.md#update"));
    await untilContainersServe(nodes);

    assertEquals(await session.value("show app.tenant"), "a");
    // The last row may still be in flight.
    assertEquals(ledger.rows().slice(before, -1).filter(({ outcome }) => outcome !== "acknowledged"), []);
    await assertNoRowLost(ledger, address);
  });

  await t.step("the cluster comes back after docker compose down", async () => {
    await shell.run("docker compose down; docker compose up -d");
    await untilContainersServe(nodes);
    await assertNoRowLost(ledger, address);
  });

  await t.step("the default backups restore the cluster after its volumes are removed", async () => {
    await queryWhenOpen(address, "create table if not exists kept as select 42 as n");
    const nowMs = Date.now();
    await untilInContainers(nodes, "the archive has the present", async () => {
      const { archive, jobs }: BackupsJson = JSON.parse(
        await shell.run("docker compose exec pg1 pgraft ctl backup list --json"),
      );
      return jobs.some(({ state }) => state === "done") && (archive?.archived_at_ms ?? 0) > nowMs || null;
    });
    assertMatch(await shell.run(docBlock("docs/start/docker.md#key")), /The copy contains all backup keys/);

    await shell.run(`docker compose down --timeout 0; docker volume rm ${shell.project}_pg{1,2,3}`);
    await shell.run(
      docBlock("docs/start/docker.md#mount-key", { "sudo ": "" }) +
        docBlock("docs/runbooks/point-in-time-recovery.md#restore-compose"),
    );
    await untilContainersServe(nodes);

    assertEquals(await queryWhenOpen(address, "table kept"), ["42"]);
  });

  await t.step("the monitoring profile adds Prometheus and Grafana", async () => {
    await shell.run("mkdir -p deploy/prometheus");
    // Their images can't be pulled here.
    const listed = await shell.run(docBlock("docs/start/docker.md#monitoring", { "up -d": "config --services" }));
    assertEquals(listed.split("\n").toSorted(), [
      "grafana",
      "pg1",
      "pg2",
      "pg3",
      "prometheus",
      "router",
      "router-files",
      "upgrade",
    ]);
  });
});

containerTest("the guides work on compose.yaml", DOCKER_PROGRAMS, async (t) => {
  await using shell = await openDockerShell({ POSTGRES_PORT: String(freePort()) });
  await shell.run(docBlock("docs/start/docker.md#secrets") + docBlock("docs/start/docker.md#up"));
  await untilContainersServe(nodesOf(shell));
  const first = shell.container("pg1");
  await followGuides(t, {
    prefix: "pg",
    run: (script) => first.exec("timeout", SCRIPT_TIMEOUT, "sh", "-ec", `cd /tmp\n${script.replaceAll("sudo ", "")}`),
  });
});

for (const engine of ["docker", "podman"] as const) {
  containerTest(`a single node grows to three, which survive its loss: ${engine}`, DOCKER_PROGRAMS, async () => {
    const port = freePort();
    await using shell = await openDockerShell({ POSTGRES_PORT: String(port), UI_PORT: String(freePort()) }, engine);
    const address = await writeSecrets(shell, port);
    await shell.run(docBlock("docs/start/docker.md#single"));
    await using ledger = await startRoutedLedger([address]);
    await ledger.untilAcknowledged(20);

    await shell.run(docBlock("docs/start/docker.md#up"));
    await untilContainersServe(nodesOf(shell));
    await until(() => shell.run("docker compose exec pg1 pgraft ctl restart --check pg1"), {
      what: "the cluster can do without pg1",
    });

    await shell.run("docker compose kill pg1");
    await assertNoRowLost(ledger, address);
  });
}
