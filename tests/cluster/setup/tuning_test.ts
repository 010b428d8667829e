// `pgraft init` and `ctl config tune` derive PostgreSQL's parameters from the hosts' memory. `docBlock()` returns a
// command from the documentation, so the guide's examples are tested too.

import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { pathExists } from "../../../base/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { type InitMachine, joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { SETTINGS } from "../../wording/patterns/settings.ts";

const NOTHING_TO_CHANGE = /work_mem = 32MB was set manually.*\nThere is nothing to change/;

Deno.test("parameter tuning:", async (t) => {
  await using shell = await openInitShell();
  const { run, serve, machine } = shell;
  const [first, second, third] = [machine("a"), machine("b"), machine("c")];
  const flags = (host: InitMachine, memory: string): string =>
    host.flags.replace("512MB", memory).replace("--bridge-create-extension false", "");
  const withConfigOf = (host: InitMachine, script: string): string => `export PGRAFT_CONFIG=${host.config}\n${script}`;
  const ctl = (args: string, host = first): Promise<string> => run(withConfigOf(host, `pgraft ctl ${args}`));
  const runDocExample = (name: string): Promise<string> => run(withConfigOf(first, docBlock(name)));
  const eventually = (read: () => Promise<string>, pattern: RegExp): Promise<void> =>
    until(async () => assertMatch(await read(), pattern), {
      what: `${pattern}`,
      timeoutMs: 120_000,
      abortIf: shell.failure,
    });
  const query = (sql: string, host = first): Promise<string> =>
    ctl(`sql query -m ${host === first ? 1 : 2} "${sql}"`, host);

  const backups = join(shell.root, "backups");
  await run(`mkdir -m 777 ${backups}`);

  const printed = await run(
    docBlock("docs/operate/configuration.md#init", { "--address 10.0.0.1": flags(first, "2GB"), "8GB": "2GB" }),
  );
  const [token = ""] = joinTokensIn(printed);
  const firstNode = serve(first);

  await t.step("init prints the locale that the database gets", async () => {
    const [, locale = ""] = /will use the locale (\S+)/.exec(printed) ?? [];

    await eventually(() => query("select datcollate from pg_database where datname = 'app'"), /C\.UTF-8/);

    assertEquals(locale, "C.UTF-8");
  });

  await t.step("init explains each tuned parameter, and the first start applies it", async () => {
    assertMatch(printed, /2.0 GB of memory.*one of 3 nodes[^]*shared_buffers = 512MB +25%/);
    assertNotMatch(printed, / work_mem/);

    await eventually(() => query("select count(*) > 0 as seen from public.pg_stat_statements"), /\bt(rue)?\b/);
    assertMatch(await query("select current_setting('shared_buffers') || current_setting('work_mem')"), /512MB32MB/);
    assertMatch(firstNode.output(), /code=parameter_tuned parameter=shared_buffers value=512MB reason="25%/);
    assertNotMatch(await ctl("config show"), /restart/);

    assertMatch(await runDocExample("docs/operate/configuration.md#propose"), NOTHING_TO_CHANGE);
    assertMatch(await ctl("health doctor || true"), /backups +warning/);
  });

  await t.step("a restore fails or warns if the machine has too little memory", async () => {
    await ctl(`backup setup ${backups}`);
    await eventually(() => ctl("backup list"), BACKUP.restorable);
    await run(`cp ${first.directory}/data/backup_keys .`);

    const restore = `pgraft restore --repository ${backups} --to latest`;
    assertMatch(
      await run(`${restore} --backup-key-file ${shell.root}/backup_keys ${flags(third, "512MB")}`, 1),
      /be killed.*--set postgresql.parameters.shared_buffers=128MB/,
    );
    assertMatch(
      await run(`${restore} --dir ${third.directory} --postgresql-memory 1GB`),
      /Warning: This host does not meet the requirements.*ctl config tune --all/,
    );
  });

  await t.step("a join fails or warns if the machine has too little memory", async () => {
    assertMatch(
      await run(`pgraft init --join ${token} ${flags(second, "512MB")}`, 1),
      /be killed.*shared_buffers=128MB/,
    );
    assertMatch(await run(`pgraft init --join ${token} ${flags(second, "1GB")}`), /Warning: .*512 MB of the 1.0 GB/);

    serve(second);
    await eventually(() => ctl("status"), / {2}streaming/);
    assertMatch(await ctl("health doctor || true"), /node2 has too little memory/);
  });

  await t.step("ctl config tune sizes to the smallest member, and keeps what an operator has set", async () => {
    await ctl("config set shared_preload_libraries=auto_explain");
    await query("alter system set random_page_cost = 3");

    const proposal = await runDocExample("docs/operate/configuration.md#propose");
    assertMatch(proposal, /random_page_cost = 3 was set manually/);
    await query("alter system reset random_page_cost");
    assertMatch(proposal, /~ shared_buffers = 256MB \(was 512MB\): 25%[^]*work_mem = 32MB was set manually/);
    assertMatch(proposal, /shared_preload_libraries = auto_explain,pg_stat_statements/);
    assertMatch(await ctl("config tune --all --dry-run"), /work_mem = 4MB .*replaces a manually set value/);

    await runDocExample("docs/operate/logging.md#json");
    await runDocExample("docs/operate/configuration.md#accept");
    await eventually(() => query("show shared_buffers", second), /256MB/);
    assertMatch(await ctl("config tune --yes"), NOTHING_TO_CHANGE);
    assertNotMatch(await ctl("health doctor || true"), /memory|ALTER SYSTEM/);
  });

  await t.step("PostgreSQL also logs as JSON, and ctl logs still works", async () => {
    await run(withConfigOf(first, `pgraft ctl sql query -m 1 "select 'marked'::int" || true`));
    await eventually(() => ctl("logs 1 --postgresql"), /postgres@postgres ERROR: .*"marked"/);
    await eventually(() => Deno.readTextFile(join(first.directory, "data/run/server.json")), /"message":".*marked/);

    await runDocExample("docs/operate/logging.md#syslog");
    await eventually(() => query("show log_destination"), /stderr,syslog/);
  });
});

Deno.test("with the logging collector, a killed primary is replaced and returns, and each log is rotated", () =>
  withPgCluster({
    parameters: { log_destination: "csvlog" },
    flags: { "postgresql-server-log-size": "64kB" },
  }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();

    // One message exceeds the size limit of 64 kB.
    await primary.query("do $$ begin raise log '%', repeat('x', 70000); end $$");
    for (const name of ["server.log.1", "server.csv.1"]) {
      await until(async () => await pathExists(join(primary.agent.directory, "run", name)) || null, { what: name });
    }

    primary.killPostmaster();
    await cluster.untilWritable(epoch);
    await cluster.settled();
    assertNotMatch(cluster.cluster.output(), SETTINGS.overridden);
  }));
