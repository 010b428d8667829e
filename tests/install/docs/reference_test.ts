/**
 * Runs the commands and requests of the reference pages. Most steps only check that the documented commands succeed.
 *
 * `docBlock()` returns a code block of the documentation, with its example values replaced. A machine's `run()` throws
 * if any command fails, and its `retry()` repeats a script until it succeeds.
 *
 * @module
 */
import { assertEquals, assertNotEquals } from "@std/assert";
import { type DocMachine, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { canMakeNetworks, startProcess } from "../../kits/nodes/mod.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { API_DOC_URL, type ApiExample, parseApiExamples } from "../../tools/docs/api_reference/markdown.ts";
import { recordExamples } from "../../tools/docs/api_reference/record.ts";
import { routedSql, startExampleCluster } from "./example_cluster.ts";

const ignore = !canMakeNetworks();

/** Prints the serial number of the certificate that was issued last. */
const READ_SERIAL = "openssl x509 -noout -serial -in node1.crt";

// The steps share the first of three nodes, and run in order.
Deno.test(`the commands of the reference pages work on three machines (${MACHINES_NEED})`, { ignore }, async (t) => {
  await withMachines(async (network) => {
    const [first] = await startExampleCluster(network);
    // The examples expect the API's token in this file.
    await first.run("install -m 600 /etc/pgraft/token admin.token");

    await testClients(t, first);
    await testConfiguration(t, first);
    await testCertificates(t, first);
  });
});

Deno.test("the requests in docs/reference/http-api.md are those that a real cluster accepts", async () => {
  const documented = parseApiExamples(await Deno.readTextFile(API_DOC_URL));

  // `recordExamples()` sends the requests from which the page's examples are generated.
  const sent = await withPgCluster({ extension: true, areServices: true }, recordExamples);

  assertEquals(documented.map(maskRequest), sent.map(maskRequest));
});

Deno.test("the commands of docs/internals/simulator.md succeed", async () => {
  // Each block runs `deno task sim` in several ways. To save time, this uses three seeds, and one of the planted bugs
  // that the simulator must catch. A comment marks the line that would use the default of 200 seeds.
  const fewerSeeds = { "--seeds 2000": "--seeds 3", "# 200 seeds": "--seeds 3" };
  // With 0 minutes, no random seed is run.
  const script = [
    docBlock("docs/internals/simulator.md#raft", {
      ...fewerSeeds,
      "--planted": "--planted pg_lowest_wins",
      "--minutes 60": "--minutes 0",
    }),
    docBlock("docs/internals/simulator.md#pg", fewerSeeds),
    docBlock("docs/internals/simulator.md#archive", fewerSeeds),
  ].join("");

  // The shell function makes `deno` the one that runs this test.
  await using simulators = startProcess({
    name: "simulators",
    command: "bash",
    args: ["-ec", `deno() { "$0" "$@"; }\n${script}`, Deno.execPath()],
    directory: REPOSITORY_ROOT,
  });
  const { code } = await simulators.ended;

  assertEquals(code, 0, simulators.output());
});

async function testClients(t: Deno.TestContext, { run, retry }: DocMachine): Promise<void> {
  // `routedSql()` is a psql command that reaches the primary through the local router.
  await retry(routedSql("create database app"));

  await t.step("psql connects to the local socket", async () => {
    await run(docBlock("docs/operate/processes.md#psql"));
  });

  await t.step("ctl installs the files of the SQL extension", async () => {
    await run(docBlock("docs/reference/sql.md#files"));
  });

  await t.step("curl reads the status with the documented variables", async () => {
    const setApiAndAuth = docBlock("docs/reference/http-api.md#variables");

    await run(`${setApiAndAuth}curl -f -H "$AUTH" "$API/v1/status"`);
  });
}

async function testConfiguration(t: Deno.TestContext, { run, retry }: DocMachine): Promise<void> {
  await t.step("a parameter that ctl config sets reaches PostgreSQL", async () => {
    // This sets work_mem to 64MB, makes a second change, and tries the commands for the history and a rollback.
    await run(docBlock("docs/operate/configuration.md#versions"));

    await retry(`test $(${routedSql("show work_mem")}) = 64MB`);
  });

  await t.step("ctl config adopt succeeds", async () => {
    await run(docBlock("docs/operate/configuration.md#adopt"));
  });

  await t.step("pg_hba rules can be added, ordered and removed", async () => {
    await run(docBlock("docs/operate/configuration.md#hba"));
  });

  await t.step("ctl config apply accepts the documented YAML file", async () => {
    // The file declares a user with a password file, a database, parameters and a pg_hba rule.
    const yaml = docBlock("docs/operate/configuration.md#wanted");
    await run(`echo a-password > shop.password; cat > cluster.yaml <<'END'\n${yaml}END`);

    await run(docBlock("docs/operate/configuration.md#apply", { "cluster.yaml": "cluster.yaml --yes" }));
  });
}

async function testCertificates(t: Deno.TestContext, { run, retry }: DocMachine): Promise<void> {
  const createCa = docBlock("docs/operate/security.md#ca");
  // This issues node1.crt. Its last line installs the files in /etc/pgraft.
  const issueAndInstall = docBlock("docs/operate/security.md#certificate");

  await t.step("the API serves a certificate of the user's own CA", async () => {
    await run(createCa + issueAndInstall);

    // [api] is the last section of the file.
    await run(`systemctl disable --now pgraft
    printf 'tls_%s = /etc/pgraft/%s\n' cert node1.crt key node1.key ca ca.crt >> /etc/pgraft/pgraft.conf
    systemctl enable --now pgraft`);

    // This runs `ctl status` over HTTPS, and trusts only that CA.
    await retry(docBlock("docs/operate/security.md#https"));
  });

  await t.step("the API serves a renewed certificate without a restart", async () => {
    const oldSerial = await run(READ_SERIAL);
    const issueOnly = issueAndInstall.replace(/^install .*/m, "");
    await run(issueOnly);
    const newSerial = await run(READ_SERIAL);
    assertNotEquals(newSerial, oldSerial);

    // This copies the new files over the old ones.
    await run(docBlock("docs/runbooks/rotate-credentials.md#renew"));

    const showPresentedSerial = docBlock("docs/runbooks/rotate-credentials.md#presented");
    await retry(`{ ${showPresentedSerial} } | grep ${newSerial}`);
  });
}

/** Returns a request as text, with what differs between runs masked: password hashes, IDs, ports, times and indexes. */
function maskRequest({ method, path, body }: ApiExample): string {
  return `${method} ${path} ${body}`.replaceAll(/SCRAM-[^"]*|(?<="branch":")\w+|[\da-f]{16}|\d+/g, "N");
}
