/**
 * Follows docs/start/docker.md with the project's compose.yaml. Its nodes are the services pg1 to pg3, and its service
 * `router` gives clients one address that leads to the primary. `docBlock()` returns a code block of the documentation,
 * with its example values replaced.
 *
 * The steps of a test share its cluster, and run in order. A "ledger" is a client that keeps inserting numbered rows,
 * and remembers which were acknowledged.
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
import type { Ledger } from "../kits/postgres/mod.ts";
import { openTestSession, OVER_TLS } from "../kits/postgres/session_kit.ts";
import { followGuides } from "./docs/guides.ts";

const SCRIPT_TIMEOUT = "240s";
/** So many newly acknowledged rows show that the ledger can write. */
const SOME_ROWS = 20;

/** The superuser's login at the router. */
interface Login {
  readonly host: string;
  readonly port: number;
  readonly password: string;
}

interface Fixture {
  readonly shell: DockerShell;
  readonly login: Login;
  readonly ledger: Ledger;
}

async function testAccess(t: Deno.TestContext, { shell }: Fixture, uiPort: number): Promise<void> {
  await t.step("the first start logs a read-only sign-in link for the web UI", async () => {
    const log = await shell.run("docker compose logs pg1 2>&1");

    await assertSignInLink(log, { uiPort, permission: "read" });
  });

  await t.step("pgraft ctl ui prints an administrator's sign-in link", async () => {
    const printed = await shell.run(docBlock("docs/start/docker.md#page"));

    await assertSignInLink(printed, { uiPort, permission: "administer" });
  });

  // This copies the cluster's CA certificate to ca.crt.
  await shell.run(docBlock("docs/start/docker.md#authority"));

  for (const host of ["db", "router"]) {
    await t.step(`a client verifies the name ${host}, and finds all replication encrypted`, async () => {
      const sql = "select bool_and(ssl) from pg_stat_ssl join pg_stat_replication using (pid)";

      assertEquals(await queryWithVerifiedTls(shell, host, sql), "t");
    });
  }
}

async function testOutages(t: Deno.TestContext, { shell, login, ledger }: Fixture): Promise<void> {
  await t.step("no row is lost when the primary's container is killed", async () => {
    await ledger.untilAcknowledged(SOME_ROWS);
    const primary = await untilNodesServe(shell);

    // This is `docker compose kill`.
    await shell.run(docBlock("docs/start/docker.md#kill", { pg1: primary }));

    await assertNoRowLost(ledger, login);
    // This starts the killed container again.
    await shell.run(docBlock("docs/start/docker.md#back", { pg1: primary }));
    await untilNodesServe(shell);
  });

  await t.step("a rolling update of the nodes is invisible to clients", async () => {
    await using session = await openTestSession(login.port, {
      ...OVER_TLS,
      user: "postgres",
      password: login.password,
    });
    await session.value("set app.tenant = 'a'");
    const rowsBefore = ledger.rows().length;

    // This recreates the containers one by one, each as soon as the cluster can do without it.
    await shell.run(docBlock("docs/start/docker.md#update"));
    await untilNodesServe(shell);

    // A session that had been reopened would have lost this setting.
    assertEquals(await session.value("show app.tenant"), "a");
    // The last row may still be in flight.
    const failedRows = ledger.rows().slice(rowsBefore, -1).filter(({ outcome }) => outcome !== "acknowledged");
    assertEquals(failedRows, []);
    await assertNoRowLost(ledger, login);
  });

  await t.step("no row is lost by docker compose down", async () => {
    await shell.run("docker compose down; docker compose up -d");
    await untilNodesServe(shell);

    await assertNoRowLost(ledger, login);
  });
}

async function testBackups(t: Deno.TestContext, { shell, login }: Fixture): Promise<void> {
  await queryWhenOpen(login, "create table if not exists kept as select 42 as n");
  await untilBackedUp(shell);

  await t.step("the key that encrypts the backups can be saved", async () => {
    // This copies the key to the file backup_keys, and has the cluster confirm that copy.
    const output = await shell.run(docBlock("docs/start/docker.md#key"));

    assertMatch(output, /The copy contains all backup keys/);
  });

  await t.step("the default backups restore the cluster after its volumes are removed", async () => {
    await shell.run(`docker compose down --timeout 0; docker volume rm ${shell.project}_pg{1,2,3}`);

    const mountSavedKey = docBlock("docs/start/docker.md#mount-key", { "sudo ": "" });
    const startWithRestore = docBlock("docs/runbooks/point-in-time-recovery.md#restore-compose");
    await shell.run(mountSavedKey + startWithRestore);
    await untilNodesServe(shell);

    assertEquals(await queryWhenOpen(login, "table kept"), ["42"]);
  });
}

containerTest("compose.yaml runs a cluster behind one address", DOCKER_PROGRAMS, async (t) => {
  const [port, uiPort] = [freePort(), freePort()];
  await using shell = await openDockerShell({ POSTGRES_PORT: String(port), UI_PORT: String(uiPort) });

  await t.step("it refuses to start without secrets", async () => {
    await assertRejects(() => shell.run("docker compose up"), Error, "in the .env file");
  });

  const login = await writeSecrets(shell, port);
  await shell.run(docBlock("docs/start/docker.md#up"));
  await untilNodesServe(shell);

  await t.step("the guide's first commands list the nodes and create a table", async () => {
    // This runs `pgraft ctl status`, and then creates a table with psql.
    const output = await shell.run(docBlock("docs/start/docker.md#look"));

    assertMatch(output, /pg3[^]*CREATE TABLE/);
  });

  await using ledger = await startRoutedLedger([login]);
  const fixture = { shell, login, ledger };
  await testAccess(t, fixture, uiPort);
  await testOutages(t, fixture);
  await testBackups(t, fixture);

  await t.step("the monitoring profile adds Prometheus and Grafana", async () => {
    await shell.run("mkdir -p deploy/prometheus");

    // The block would start the profile. Its images can't be pulled here, so this only lists the services.
    const listed = await shell.run(docBlock("docs/start/docker.md#monitoring", { "up -d": "config --services" }));

    const services = listed.split("\n").toSorted();
    // All but grafana and prometheus are listed without the profile too.
    assertEquals(services, ["grafana", "pg1", "pg2", "pg3", "prometheus", "router", "router-files", "upgrade"]);
  });
});

containerTest("the guides work on compose.yaml", DOCKER_PROGRAMS, async (t) => {
  await using shell = await openDockerShell({ POSTGRES_PORT: String(freePort()) });
  await shell.run(docBlock("docs/start/docker.md#secrets") + docBlock("docs/start/docker.md#up"));
  await untilNodesServe(shell);
  const runInPg1 = (script: string): Promise<string> =>
    shell.container("pg1").exec("timeout", SCRIPT_TIMEOUT, "sh", "-ec", `cd /tmp\n${script.replaceAll("sudo ", "")}`);

  // These steps run the guides' `pgraft ctl` commands, with node1 renamed to pg1 and so on.
  await followGuides(t, { prefix: "pg", run: runInPg1 });
});

for (const engine of ["docker", "podman"] as const) {
  containerTest(`a single node grows to three, which survive its loss: ${engine}`, DOCKER_PROGRAMS, async () => {
    const port = freePort();
    await using shell = await openDockerShell({ POSTGRES_PORT: String(port), UI_PORT: String(freePort()) }, engine);
    const login = await writeSecrets(shell, port);
    // This starts compose.single.yaml, which has only the node pg1.
    await shell.run(docBlock("docs/start/docker.md#single"));
    await using ledger = await startRoutedLedger([login]);
    await ledger.untilAcknowledged(SOME_ROWS);

    // This starts the full compose.yaml in the same project.
    await shell.run(docBlock("docs/start/docker.md#up"));
    await untilNodesServe(shell);
    await until(() => shell.run("docker compose exec pg1 pgraft ctl restart --check pg1"), {
      what: "the cluster can do without pg1",
    });
    await shell.run("docker compose kill pg1");

    await assertNoRowLost(ledger, login);
  });
}

function nodesOf({ container }: DockerShell): TestContainer[] {
  return ["pg1", "pg2", "pg3"].map(container);
}

/** Waits until all nodes are ready, and returns the primary's service name. */
async function untilNodesServe(shell: DockerShell): Promise<string> {
  const nodes = nodesOf(shell);
  const primary = await untilContainersServe(nodes);
  return `pg${nodes.indexOf(primary) + 1}`;
}

/** Writes random secrets into .env. */
async function writeSecrets(shell: DockerShell, port: number): Promise<Login> {
  await shell.run(docBlock("docs/start/docker.md#secrets"));
  return { host: "127.0.0.1", port, password: await shell.run(". ./.env; echo $POSTGRES_PASSWORD") };
}

/** Asserts that `output` has a sign-in link to the web UI on the published port, which grants `permission`. */
async function assertSignInLink(output: string, expected: { uiPort: number; permission: string }): Promise<void> {
  const { uiPort, permission } = expected;
  const callApi = async (method: string, path: string, bearer?: string): Promise<Record<string, string>> => {
    const headers = { authorization: `Bearer ${bearer}` };
    const response = await fetch(`http://127.0.0.1:${uiPort}/v1/${path}`, { method, headers });
    return await response.json();
  };

  const link = /(?<url>http\S*)#link=(?<secret>\S*)/.exec(output)?.groups;
  assertEquals(link?.url, `http://localhost:${uiPort}/ui`);

  const { token } = await callApi("POST", "ui/session", link?.secret);
  await until(async () => {
    const overview = await callApi("GET", "overview", token);
    return overview.permission === permission || null;
  }, { what: `the token can ${permission}` });
}

/** Runs a query with psql in pg2, which verifies the certificate of `host` against the project's file ca.crt. */
function queryWithVerifiedTls(shell: DockerShell, host: string, sql: string): Promise<string> {
  const dsn = `host=${host} port=7432 sslmode=verify-full sslrootcert=/tmp/ca.crt`;
  const psql = `PGPASSWORD=$POSTGRES_PASSWORD psql "${dsn}" -Atc "${sql}"`;
  return shell.run(`docker compose exec -T pg2 sh -c 'cat > /tmp/ca.crt; ${psql}' < ca.crt`);
}

/** Waits until there is a base backup, and the WAL archive includes everything up to now. */
async function untilBackedUp(shell: DockerShell): Promise<void> {
  const nowMs = Date.now();
  await untilInContainers(nodesOf(shell), "the archive has the present", async () => {
    const listed = await shell.run("docker compose exec pg1 pgraft ctl backup list --json");
    const { archive, jobs }: BackupsJson = JSON.parse(listed);
    return jobs.some(({ state }) => state === "done") && (archive?.archived_at_ms ?? 0) > nowMs || null;
  });
}
