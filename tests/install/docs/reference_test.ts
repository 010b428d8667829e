/**
 * Runs the commands and requests of the reference pages.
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

async function connect({ run, retry }: DocMachine): Promise<void> {
  await retry(routedSql("create database app"));
  await run(docBlock("docs/operate/processes.md#psql"));
  await run(docBlock("docs/reference/sql.md#files"));
  await run(`${docBlock("docs/reference/http-api.md#variables")}
    curl -f -H "$AUTH" "$API/v1/status"`);
}

async function configure({ run, retry }: DocMachine): Promise<void> {
  await run(docBlock("docs/operate/configuration.md#versions"));
  await retry(`test $(${routedSql("show work_mem")}) = 64MB`);
  await run(docBlock("docs/operate/configuration.md#adopt"));
  await run(docBlock("docs/operate/configuration.md#hba"));

  await run(
    `echo a-password > shop.password; cat > cluster.yaml <<'END'\n${
      docBlock("docs/operate/configuration.md#wanted")
    }END`,
  );
  await run(docBlock("docs/operate/configuration.md#apply", { "cluster.yaml": "cluster.yaml --yes" }));
}

async function useCertificates({ run, retry }: DocMachine): Promise<void> {
  const certificate = docBlock("docs/operate/security.md#certificate");
  await run(docBlock("docs/operate/security.md#ca") + certificate);

  await run(`systemctl disable --now pgraft
    printf 'tls_%s = /etc/pgraft/%s\n' cert node1.crt key node1.key ca ca.crt >> /etc/pgraft/pgraft.conf
    systemctl enable --now pgraft`);
  await retry(docBlock("docs/operate/security.md#https"));

  // The node serves a renewed certificate without a restart.
  const readSerial = "openssl x509 -noout -serial -in node1.crt";
  const old = await run(readSerial);
  await run(certificate.replace(/^install .*/m, ""));
  const renewed = await run(readSerial);
  assertNotEquals(renewed, old);
  await run(docBlock("docs/runbooks/rotate-credentials.md#renew"));
  await retry(`{ ${docBlock("docs/runbooks/rotate-credentials.md#presented")} } | grep ${renewed}`);
}

Deno.test(
  `the commands of the reference pages work on three machines (${MACHINES_NEED})`,
  { ignore },
  (t) =>
    withMachines(async (network) => {
      const machines = await startExampleCluster(network);
      const [one] = machines;
      await one.run("install -m 600 /etc/pgraft/token admin.token");

      await t.step("clients connect with psql and the HTTP API", () => connect(one));
      await t.step("the configuration is changed by commands and from a YAML file", () => configure(one));
      await t.step("the API serves a custom certificate, and picks up its renewal", () => useCertificates(one));
    }),
);

Deno.test("a real cluster accepts the requests of docs/reference/http-api.md", async () => {
  // Ids, ports, times, salts and indexes differ between runs.
  const normalize = ({ method, path, body }: ApiExample): string =>
    `${method} ${path} ${body}`.replaceAll(/SCRAM-[^"]*|(?<="branch":")\w+|[\da-f]{16}|\d+/g, "N");

  const documented = parseApiExamples(await Deno.readTextFile(API_DOC_URL));
  const sent = await withPgCluster({ extension: true, areServices: true }, recordExamples);

  assertEquals(documented.map(normalize), sent.map(normalize));
});

Deno.test("the commands of docs/internals/simulator.md work, with fewer seeds and planted bugs", async () => {
  const fewer = { "--seeds 2000": "--seeds 3", "# 200 seeds": "--seeds 3" };
  const script = docBlock("docs/internals/simulator.md#raft", { ...fewer, "--planted": "--planted pg_lowest_wins" }) +
    docBlock("docs/internals/simulator.md#pg", fewer) + docBlock("docs/internals/simulator.md#archive", fewer);
  await using process = startProcess({
    name: "simulators",
    command: "bash",
    args: ["-ec", `deno() { "$0" "$@"; }\n${script}`, Deno.execPath()],
    directory: REPOSITORY_ROOT,
  });

  assertEquals((await process.ended).code, 0, process.output());
});
