import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { V8_FLAGS } from "../base/mod.ts";
import { EXTENSION_VERSION } from "../pg/sql/mod.ts";
import { docBlock } from "../testing/docs/mod.ts";
import { runBesideNode } from "../testing/docs/shell_kit.ts";
import {
  type ClusterNode,
  type NodeCluster,
  until,
  withCluster,
} from "../testing/nodes/mod.ts";
import {
  getMembers,
  okValue,
  untilWritten,
} from "../testing/nodes/node_kit.ts";
import {
  checkLedger,
  type PgCluster,
  startLedger,
  withPgCluster,
} from "../testing/postgres/mod.ts";
import { assertSound, ROWS } from "../testing/postgres/scenario_kit.ts";

/** The program of version 0.1.0, which knows neither keys nor roles of members, and stays root. */
const RELEASED = "1cef3f5";
const REPOSITORY = join(import.meta.dirname ?? ".", "..");
/** How long nodes may take to start of a program that Deno has never run before. */
const READY_TIMEOUT_MS = 60_000;
const KNOWN = /This node's member key was rotated/;

async function run(program: string, ...args: string[]): Promise<boolean> {
  const command = new Deno.Command(program, {
    args,
    stdout: "null",
    stderr: "null",
  });
  try {
    return (await command.output()).success;
  } catch {
    return false;
  }
}

// A copy without the history has no released program.
const isWithout = !await run(
  ...["git", "-C", REPOSITORY] as const,
  ...["cat-file", "-e", `${RELEASED}^{commit}`],
);

/** Two versions of the program. */
interface Versions extends AsyncDisposable {
  /** How nodes are started: with the version that was chosen last. */
  readonly command: readonly string[];
  /** Has nodes that start from now on run the released version, or this one. */
  choose(version: "released" | "this"): Promise<void>;
}

async function layVersions(): Promise<Versions> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-upgrade-" });
  await Deno.chmod(directory, 0o755);
  const released = join(directory, "released");
  const archive = join(directory, "released.tar");
  await Deno.mkdir(released);
  const words = ["archive", `--output=${archive}`, RELEASED];
  assert(await run("git", "-C", REPOSITORY, ...words));
  assert(await run("tar", "-xf", archive, "-C", released));
  // Deno compiles it once, rather than in all nodes at the same moment.
  const main = join(released, "main.ts");
  assert(await run(Deno.execPath(), "run", "-A", main, "serve", "--help"));
  const start = join(directory, "start");
  const choose: Versions["choose"] = async (version) => {
    const tree = version === "released" ? released : REPOSITORY;
    const words = [Deno.execPath(), "run", "-A", V8_FLAGS];
    const quoted = [...words, join(tree, "main.ts")].map((one) => `'${one}'`);
    await Deno.writeTextFile(start, `exec ${quoted.join(" ")} "$@"\n`);
  };
  await choose("released");
  return {
    command: ["sh", start],
    choose,
    [Symbol.asyncDispose]: () => Deno.remove(directory, { recursive: true }),
  };
}

async function upgrade(node: ClusterNode): Promise<void> {
  assertEquals(await node.terminate(), 0);
  const chown = docBlock("docs/upgrade.md#owner", {
    "/var/lib/pgraft": node.directory,
  });
  // Only a node that went back belongs to another user than the one that ran it.
  if ((await Deno.stat(node.directory)).uid !== Deno.uid()) {
    // PostgreSQL still runs, and may remove a file under chown.
    await until(async () => await run("sh", "-c", chown) || null, {
      what: "the files have their owner",
    });
  }
  node.restart();
  await node.ready();
}

/** Each version must read the snapshots of the other, not only its log. */
async function takeSnapshot({ client }: ClusterNode): Promise<void> {
  const index = async (): Promise<string | undefined> =>
    /"snapshot_index":\d+/.exec(
      JSON.stringify(okValue(await client.request("GET", "/v1/status"))),
    )?.[0];
  const before = await until(async () => await index() ?? null, {
    what: "the node answers",
  });
  await until(async () => {
    await client.put("snapshot", before);
    await client.request("POST", "/v1/snapshot", {});
    return await index() !== before || null;
  }, { what: "a snapshot is taken" });
}

async function upgradeAndGoBack(
  versions: Versions,
  node: ClusterNode,
  work: () => Promise<void>,
): Promise<void> {
  for (const version of ["this", "released"] as const) {
    await takeSnapshot(node);
    await versions.choose(version);
    await upgrade(node);
    await work();
  }
}

async function untilNext(asked: ClusterNode, id: number): Promise<void> {
  await until(async () => {
    const said = await runBesideNode(asked, docBlock("docs/upgrade.md#check"));
    assertMatch(said, new RegExp(`Node ${id} is next`));
    return true;
  }, { what: `node ${id} is next`, timeoutMs: READY_TIMEOUT_MS });
}

/** Puts keys one after the other, through whichever node answers, until it is told to end. */
function startPutting(cluster: NodeCluster): AsyncDisposable & {
  /** Waits for more of them. */
  more(): Promise<void>;
  /** Returns how many were acknowledged. */
  end(): Promise<number>;
} {
  let count = 0;
  let isOver = false;
  const running = (async () => {
    while (!isOver) {
      const key = `key${count + 1}`;
      await until(async () => {
        const [node] = cluster.up().toSorted(() => Math.random() - 0.5);
        return (await node?.client.put(key, key))?.kind === "ok" || null;
      }, { what: `${key} is put` });
      count += 1;
    }
  })();
  // Whoever asks for the end hears of it.
  running.catch(() => {});
  return {
    more: async () => {
      const goal = count + 20;
      await until(() => count >= goal || null, { what: "more keys are put" });
    },
    end: async () => {
      isOver = true;
      await running;
      return count;
    },
    [Symbol.asyncDispose]: async () => {
      isOver = true;
      await running.catch(() => {});
    },
  };
}

Deno.test({
  name:
    "a cluster of version 0.1.0 is upgraded node by node while it is written to, and its members get keys",
  ignore: isWithout,
  fn: async () => {
    await using versions = await layVersions();
    const { command } = versions;
    await withCluster(
      { command, isRoots: true, readyTimeoutMs: READY_TIMEOUT_MS },
      async (cluster) => {
        await using putting = startPutting(cluster);
        await putting.more();
        await upgradeAndGoBack(versions, cluster.node(1), putting.more);
        await versions.choose("this");
        for (const node of cluster.nodes) {
          // Until the last one is new, nobody uses what the old ones do not know.
          const isEarly = cluster.nodes.some((one) => KNOWN.test(one.output()));
          assertEquals(isEarly, false);
          await upgrade(node);
          await putting.more();
        }
        for (const node of cluster.nodes) await untilWritten(node, KNOWN);
        const count = await putting.end();

        const one = cluster.node(1);
        for (let at = 1; at <= count; at++) {
          const read = okValue(await one.client.get(`key${at}`));
          assertEquals(read?.value, `key${at}`);
        }
        assertEquals((await getMembers(one)).length, 3);

        // Now the secret alone makes nobody a member, so an old program is no use any more.
        await versions.choose("released");
        const late = cluster.add(4, { "cluster-join": one.raft });
        await untilWritten(late, /upgrade node 4 first/);
        assertMatch(late.output(), /runs pgraft 0\.1\.0/);
      },
    );
  },
});

/** As whom members may log in for the primary's log, and do. */
async function loginsOf(cluster: PgCluster): Promise<string[][]> {
  const { primary } = await cluster.settled();
  const roles = await primary.query(
    "select rolname from pg_roles where rolcanlogin and rolname like 'pgraft_replication%' order by 1",
  );
  const users = await primary.query(
    "select usename from pg_stat_replication order by 1",
  );
  return [roles, users].map(({ rows }) => rows.map(String));
}

Deno.test({
  name:
    "a cluster of version 0.1.0 with PostgreSQL is upgraded under clients that write, and its members get roles",
  ignore: isWithout,
  fn: async () => {
    await using versions = await layVersions();
    const { command } = versions;
    const options = {
      command,
      isRoots: true,
      readyTimeoutMs: READY_TIMEOUT_MS,
      extension: true,
    };
    await withPgCluster(options, async (cluster) => {
      const shared = "pgraft_replication";
      assertEquals(await loginsOf(cluster), [[shared], [shared, shared]]);
      await using ledger = startLedger({ hosts: cluster.hosts() });
      await ledger.untilAcknowledged(ROWS);
      const { primary, epoch } = await cluster.settled();
      const standbys = await cluster.standbys();
      const [first = primary] = standbys;
      await upgradeAndGoBack(versions, first.agent, async () => {
        await cluster.settled();
        await ledger.untilAcknowledged(ROWS);
      });
      await versions.choose("this");
      for (const node of [...standbys, primary]) {
        if (node === primary) await untilNext(first.agent, node.id);
        await upgrade(node.agent);
        await cluster.settled();
        await ledger.untilAcknowledged(ROWS);
      }
      // PostgreSQL went on all the while.
      assertEquals((await cluster.settled()).epoch, epoch);

      const own = (id: number): string => `${shared}_${id}`;
      const wanted = JSON.stringify([
        cluster.nodes.map(({ id }) => own(id)),
        standbys.map(({ id }) => own(id)),
      ]);
      await until(async () => {
        const logins = JSON.stringify(await loginsOf(cluster));
        if (logins === wanted) return true;
        throw new Error(`They are ${logins}`);
      }, { what: "each member streams by a role of its own" });
      await until(async () => {
        const { rows } = await primary.query(
          "select pgraft._schema_version(), pgraft_get_leader() > 0",
        );
        assertEquals(rows, [[EXTENSION_VERSION, "t"]]);
        return true;
      }, { what: "the functions are those of this version" });
      await until(async () => {
        const config = okValue(
          await primary.agent.client.request("GET", "/v1/config"),
        );
        return JSON.stringify(config).includes('"hba":[{"name":"tests"') ||
          null;
      }, { what: "the primary's pg_hba rules are the cluster's" });
      await ledger.untilAcknowledged(ROWS);
      assertSound(await checkLedger(cluster, ledger));
    });
  },
});
