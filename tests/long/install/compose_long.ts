import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { freePort } from "../../kits/base/ports.ts";
import {
  assertNoRowLost,
  buildTestImage,
  containerNamed,
  containerTest,
  type DockerShell,
  openDockerShell,
  startRoutedLedger,
  type TestContainer,
  untilContainersServe,
} from "../../kits/containers/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { WireAddress } from "../../kits/postgres/mod.ts";
import { followGuides } from "../docs/guides.ts";

const SCRIPT_TIMEOUT = "240s";

function nodesOf({ project }: DockerShell): TestContainer[] {
  return [1, 2, 3].map((id) => containerNamed(`${project}-pg${id}-1`));
}

async function writeSecrets(shell: DockerShell, port: number): Promise<WireAddress> {
  await shell.run(docBlock("docs/docker.md#secrets"));
  return { host: "127.0.0.1", port, password: await shell.run(". ./.env; echo $POSTGRES_PASSWORD") };
}

containerTest("compose.yaml runs a cluster behind one address", ["docker-compose"], async (t) => {
  await buildTestImage();
  const [port, pagePort] = [freePort(), freePort()];
  await using shell = await openDockerShell({ POSTGRES_PORT: String(port), PAGE_PORT: String(pagePort) });
  await assertRejects(() => shell.run("docker compose up"), Error, "into the file .env");
  const place = await writeSecrets(shell, port);
  await shell.run(docBlock("docs/docker.md#up"));
  const nodes = nodesOf(shell);
  await untilContainersServe(nodes);
  assertMatch(await shell.run(docBlock("docs/docker.md#look")), /pg3[^]*CREATE TABLE/);
  await using ledger = await startRoutedLedger([place]);

  await t.step("the first start prints a link to the page, which signs in to read", async () => {
    const [page, link] = (await shell.run("docker compose logs pg1 2>&1 | grep -o 'http.*#link=.*'")).split("#link=");
    assertEquals(page, `http://localhost:${pagePort}/page`);
    const call = async (method: string, path: string, secret?: string): Promise<Record<string, string>> =>
      await (await fetch(`http://127.0.0.1:${pagePort}/v1/${path}`, {
        method,
        headers: { authorization: `Bearer ${secret}` },
      })).json();
    const { token } = await call("POST", "page/session", link);
    await until(async () => (await call("GET", "overview", token)).right === "read" || null, {
      what: "the token can read",
    });
  });

  await t.step("replication uses TLS, and a client can verify the shared name", async () => {
    await shell.run(docBlock("docs/docker.md#authority"));
    const login = "host=db port=7432 sslmode=verify-full sslrootcert=/tmp/ca.crt";
    const sql = "select bool_and(ssl) from pg_stat_ssl join pg_stat_replication using (pid)";
    assertEquals(
      await shell.run(
        `docker compose exec -T pg2 sh -c 'cat > /tmp/ca.crt; PGPASSWORD=$POSTGRES_PASSWORD psql "${login}" -Atc "${sql}"' < ca.crt`,
      ),
      "t",
    );
  });

  await t.step("no row is lost when the primary's container is killed", async () => {
    await ledger.untilAcknowledged(20);
    const primary = nodes.indexOf(await untilContainersServe(nodes));
    const name = `pg${primary + 1}`;
    await shell.run(docBlock("docs/docker.md#kill", { pg1: name }));
    await assertNoRowLost(ledger, place);
    await shell.run(docBlock("docs/docker.md#back", { pg1: name }));
    await untilContainersServe(nodes);
  });

  await t.step("the nodes are replaced one by one while a client writes", async () => {
    await shell.run(docBlock("docs/docker.md#update"));
    await untilContainersServe(nodes);
    await assertNoRowLost(ledger, place);
  });

  await t.step("the cluster comes back after docker compose down", async () => {
    await shell.run("docker compose down; docker compose up -d");
    await untilContainersServe(nodes);
    await assertNoRowLost(ledger, place);
  });

  await t.step("the profile adds Prometheus and Grafana", async () => {
    await shell.run("mkdir -p deploy/prometheus");
    // Their images can't be pulled here.
    const listed = await shell.run(docBlock("docs/docker.md#monitoring", { "up -d": "config --services" }));
    assertEquals(listed.split("\n").toSorted(), ["grafana", "pg1", "pg2", "pg3", "port", "prometheus"]);
  });
});

containerTest("the guides work on compose.yaml:", ["docker-compose"], async (t) => {
  await buildTestImage();
  await using shell = await openDockerShell({ POSTGRES_PORT: String(freePort()) });
  await shell.run(docBlock("docs/docker.md#secrets") + docBlock("docs/docker.md#up"));
  await untilContainersServe(nodesOf(shell));
  const first = containerNamed(`${shell.project}-pg1-1`);
  await followGuides(t, {
    prefix: "pg",
    run: (script) => first.exec("timeout", SCRIPT_TIMEOUT, "sh", "-ec", `cd /tmp\n${script.replaceAll("sudo ", "")}`),
  });
});

containerTest("one node grows to three, which then outlive it", ["docker-compose"], async () => {
  await buildTestImage();
  const port = freePort();
  await using shell = await openDockerShell({ POSTGRES_PORT: String(port), PAGE_PORT: String(freePort()) });
  const place = await writeSecrets(shell, port);
  await shell.run(docBlock("docs/docker.md#single"));
  await using ledger = await startRoutedLedger([place]);
  await ledger.untilAcknowledged(20);
  await shell.run(docBlock("docs/docker.md#up"));
  await untilContainersServe(nodesOf(shell));
  await until(() => shell.run("docker compose exec pg1 pgraft ctl restart --check pg1"), { what: "pg1 can be spared" });
  await shell.run("docker compose kill pg1");
  await assertNoRowLost(ledger, place);
});
