// `pgraft init` and `pgraft ctl config tune` derive PostgreSQL's parameters from the memory of the machines. A machine
// is a directory with its own ports, and a flag tells it how much memory to assume. `docBlock()` returns a command from
// the documentation, so the guide's examples are tested too. The steps of a test share one cluster and run in order.

import { assert, assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { pathExists } from "../../../base/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { type InitMachine, type InitShell, joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { orderedSteps } from "../../kits/steps.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { SETTINGS } from "../../wording/patterns/settings.ts";

const EXIT_FAILURE = 1;
/** The guide's `pgraft init` sets work_mem = 32MB, which tuning keeps and mentions. */
const NOTHING_TO_CHANGE = /work_mem = 32MB was set manually.*\nThere is nothing to change/;

/** Returns a machine's flags with this much memory instead of their 512MB, and with pgraft's default for extensions. */
function flagsWithMemory(machine: InitMachine, memory: string): string {
  return machine.flags.replace("512MB", memory).replace("--bridge-create-extension false", "");
}

/** Runs commands on the machines of a cluster. They go to the first unless another is named. */
class Operator {
  readonly first: InitMachine;
  readonly second: InitMachine;

  constructor(readonly shell: InitShell) {
    this.first = shell.machine("a");
    this.second = shell.machine("b");
  }

  run(script: string, machine = this.first): Promise<string> {
    return this.shell.run(`export PGRAFT_CONFIG=${machine.config}\n${script}`);
  }

  ctl(args: string): Promise<string> {
    return this.run(`pgraft ctl ${args}`);
  }

  query(sql: string, machine = this.first): Promise<string> {
    const nodeId = machine === this.first ? 1 : 2;
    return this.run(`pgraft ctl sql query -m ${nodeId} "${sql}"`, machine);
  }

  /** Returns the health report, whatever its exit code. */
  doctor(): Promise<string> {
    return this.ctl("health doctor || true");
  }

  untilMatch(read: () => Promise<string>, pattern: RegExp): Promise<void> {
    const options = { what: `${pattern}`, timeoutMs: 120_000, abortIf: this.shell.failure };
    return until(async () => assertMatch(await read(), pattern), options);
  }
}

/** Starts the first node with 2 GB, by the guide's command, which also sets work_mem = 32MB. Returns a join token. */
async function testInit(t: Deno.TestContext, operator: Operator): Promise<string> {
  const { shell, first } = operator;
  const replacements = { "--address 10.0.0.1": flagsWithMemory(first, "2GB"), "8GB": "2GB" };
  const printed = await shell.run(docBlock("docs/operate/configuration.md#init", replacements));
  const node = shell.serve(first);

  await t.step("init prints the locale that the database gets", async () => {
    const printedLocale = /will use the locale (\S+)/.exec(printed)?.[1];

    await operator.untilMatch(
      () => operator.query("select datcollate from pg_database where datname = 'app'"),
      /C\.UTF-8/,
    );
    assertEquals(printedLocale, "C.UTF-8");
  });

  await t.step("init explains a tuned parameter", () => {
    // Tuning gives shared_buffers 25% of the memory.
    assertMatch(printed, /2.0 GB of memory.*one of 3 nodes[^]*shared_buffers = 512MB +25%/);
  });

  await t.step("init does not tune a parameter that the operator has set", () => {
    assertNotMatch(printed, / work_mem/);
  });

  await t.step("pg_stat_statements works from the first start", async () => {
    const hasStatements = "select count(*) > 0 as seen from public.pg_stat_statements";

    await operator.untilMatch(() => operator.query(hasStatements), /\bt(rue)?\b/);
  });

  await t.step("the first start applies the parameters, without another restart", async () => {
    assertMatch(await operator.query("show shared_buffers"), /\b512MB/);
    assertMatch(await operator.query("show work_mem"), /\b32MB/);
    assertNotMatch(await operator.ctl("config show"), /restart/);
  });

  await t.step("the node logs a tuned parameter with its reason", () => {
    assertMatch(node.output(), /code=parameter_tuned parameter=shared_buffers value=512MB reason="25%/);
  });

  await t.step("config tune has nothing to change after init", async () => {
    assertMatch(await operator.run(docBlock("docs/operate/configuration.md#propose")), NOTHING_TO_CHANGE);
  });

  return joinTokensIn(printed)[0] ?? "";
}

/** shared_buffers is 512 MB, which is too much for a machine with 512 MB, and a lot for one with 1 GB. */
async function testSmallerMachines(t: Deno.TestContext, operator: Operator, joinToken: string): Promise<void> {
  const { shell, first, second } = operator;
  const restoreTarget = shell.machine("c");
  const backups = join(shell.root, "backups");
  const restore = `pgraft restore --repository ${backups} --to latest`;

  await t.step("the doctor warns while there are no backups", async () => {
    assertMatch(await operator.doctor(), /backups +warning/);
  });

  await shell.run(`mkdir -m 777 ${backups}`);
  await operator.ctl(`backup setup ${backups}`);
  await operator.untilMatch(() => operator.ctl("backup list"), BACKUP.restorable);
  await shell.run(`cp ${first.directory}/data/backup_keys .`);

  await t.step("a restore with 512 MB fails, and suggests a smaller shared_buffers", async () => {
    const flags = `--backup-key-file ${shell.root}/backup_keys ${flagsWithMemory(restoreTarget, "512MB")}`;

    const output = await shell.run(`${restore} ${flags}`, EXIT_FAILURE);

    // 128 MB are 25% of this machine's memory.
    assertMatch(output, /be killed.*--set postgresql.parameters.shared_buffers=128MB/);
  });

  await t.step("a restore with 1 GB only warns", async () => {
    const output = await shell.run(`${restore} --dir ${restoreTarget.directory} --postgresql-memory 1GB`);

    assertMatch(output, /Warning: This host does not meet the requirements.*ctl config tune --all/);
  });

  await t.step("a join with 512 MB fails, and suggests a smaller shared_buffers", async () => {
    const output = await shell.run(`pgraft init --join ${joinToken} ${flagsWithMemory(second, "512MB")}`, EXIT_FAILURE);

    assertMatch(output, /be killed.*shared_buffers=128MB/);
  });

  await t.step("a join with 1 GB only warns", async () => {
    const output = await shell.run(`pgraft init --join ${joinToken} ${flagsWithMemory(second, "1GB")}`);

    assertMatch(output, /Warning: .*512 MB of the 1.0 GB/);
  });

  await t.step("the doctor reports the joined node's lack of memory", async () => {
    shell.serve(second);
    await operator.untilMatch(() => operator.ctl("status"), / {2}streaming/);

    assertMatch(await operator.doctor(), /node2 has too little memory/);
  });
}

/** Node 1 has 2 GB, and node 2 has 1 GB. Leaves PostgreSQL logging as JSON too. */
async function testConfigTune(t: Deno.TestContext, operator: Operator): Promise<void> {
  await operator.ctl("config set shared_preload_libraries=auto_explain");
  await operator.query("alter system set random_page_cost = 3");
  const proposal = await operator.run(docBlock("docs/operate/configuration.md#propose"));
  await operator.query("alter system reset random_page_cost");

  await t.step("config tune sizes shared_buffers for the smallest node", () => {
    // 25% of node 2's 1 GB. "~" marks a changed value.
    assertMatch(proposal, /~ shared_buffers = 256MB \(was 512MB\): 25%/);
  });

  await t.step("config tune keeps a value from ALTER SYSTEM", () => {
    assertMatch(proposal, /random_page_cost = 3 was set manually/);
  });

  await t.step("config tune lists a value from the configuration as kept, after the changes", () => {
    assertMatch(proposal, /~ shared_buffers[^]*work_mem = 32MB was set manually/);
  });

  await t.step("config tune adds to the operator's shared_preload_libraries", () => {
    assertMatch(proposal, /shared_preload_libraries = auto_explain,pg_stat_statements/);
  });

  await t.step("config tune --all would replace the operator's values", async () => {
    // 4 MB is the least work_mem that tuning proposes.
    assertMatch(await operator.ctl("config tune --all --dry-run"), /work_mem = 4MB .*replaces a manually set value/);
  });

  // The restart of the next step applies this as well.
  await operator.run(docBlock("docs/operate/logging.md#json"));

  await t.step("an accepted proposal is applied", async () => {
    await operator.run(docBlock("docs/operate/configuration.md#accept"));

    await operator.untilMatch(() => operator.query("show shared_buffers", operator.second), /256MB/);
  });

  await t.step("nothing is left to tune afterwards", async () => {
    assertMatch(await operator.ctl("config tune --yes"), NOTHING_TO_CHANGE);
    assertNotMatch(await operator.doctor(), /memory|ALTER SYSTEM/);
  });
}

async function testLogDestinations(t: Deno.TestContext, operator: Operator): Promise<void> {
  // This error puts the word "marked" into PostgreSQL's log.
  await operator.ctl(`sql query -m 1 "select 'marked'::int" || true`);

  await t.step("ctl logs still works while PostgreSQL logs as JSON", async () => {
    await operator.untilMatch(() => operator.ctl("logs 1 --postgresql"), /postgres@postgres ERROR: .*"marked"/);
  });

  await t.step("the JSON log has the same message", async () => {
    const jsonLog = join(operator.first.directory, "data/run/server.json");

    await operator.untilMatch(() => Deno.readTextFile(jsonLog), /"message":".*marked/);
  });

  await t.step("the guide's command for syslog keeps stderr as a destination", async () => {
    await operator.run(docBlock("docs/operate/logging.md#syslog"));

    await operator.untilMatch(() => operator.query("show log_destination"), /stderr,syslog/);
  });
}

Deno.test("PostgreSQL's parameters:", async (t) => {
  await using shell = await openInitShell();
  const operator = new Operator(shell);

  const joinToken = await testInit(t, operator);
  await testSmallerMachines(t, operator, joinToken);
  await testConfigTune(t, operator);
  await testLogDestinations(t, operator);
});

const SMALL_CSV_LOG = { parameters: { log_destination: "csvlog" }, flags: { "postgresql-server-log-size": "64kB" } };

Deno.test("with PostgreSQL's logging collector,", (t) =>
  withPgCluster(SMALL_CSV_LOG, async (cluster) => {
    const step = orderedSteps(t);
    const { primary, epoch } = await cluster.settled();

    await step("each log is rotated when it exceeds the limit of 64 kB", async () => {
      // This one message of 70 kB exceeds it. A rotated log gets the suffix ".1".
      await primary.query("do $$ begin raise log '%', repeat('x', 70000); end $$");

      for (const name of ["server.log.1", "server.csv.1"]) {
        const path = join(primary.agent.directory, "run", name);
        await until(async () => assert(await pathExists(path)), { what: `${name} exists` });
      }
    });

    await step("the cluster recovers from a killed primary", async () => {
      primary.killPostmaster();

      // This waits for a primary of a later epoch, that is, for a failover.
      await cluster.untilWritable(epoch);
      await cluster.settled();
    });

    await step("pgraft has reported no setting as overridden", () => {
      assertNotMatch(cluster.cluster.output(), SETTINGS.overridden);
    });
  }));
