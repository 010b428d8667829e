import { assert, assertEquals } from "@std/assert";
import { quoteShellWord } from "../../../base/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { type ManagedProcess, NODE_LAUNCHER, PGRAFT_IN_SHELL, startProcess, until } from "../../kits/nodes/mod.ts";
import { BACKUP_WAIT_MS, flagsOfNode } from "../../kits/postgres/backup_kit.ts";
import type { PgNode } from "../../kits/postgres/mod.ts";
import { connectPostgres } from "../../kits/postgres/wire.ts";

/** Copies each directory DIR to DIRc, without the PID files and sockets that a reboot would remove. */
const COPY_SCRIPT =
  'for one; do cp -a "$one" "$one"c; find "$one"c -name "*.pid" -delete -o -name ".s.PGSQL*" -delete; done';

/** A snapshot of some nodes' disks, booted in Linux namespaces that have the backup repository but no network. */
export class ClonedMachine implements AsyncDisposable {
  #serving: ManagedProcess | null = null;

  private constructor(readonly nodes: readonly PgNode[], readonly bootScript: string) {}

  /** Takes a crash-consistent snapshot. `bootScript` runs on the clone before each command. */
  static async snapshot(nodes: readonly PgNode[], bootScript = "true"): Promise<ClonedMachine> {
    const directories = nodes.map(({ agent }) => agent.directory);
    for (const node of nodes) node.freeze();
    const { success } = await new Deno.Command("sh", { args: ["-ec", COPY_SCRIPT, "sh", ...directories] }).output();
    for (const node of nodes) node.thaw();
    assert(success);
    return new ClonedMachine(nodes, bootScript);
  }

  /** Runs `pgraft recover`, and returns "EXIT_CODE: OUTPUT". */
  async recover(...args: string[]): Promise<string> {
    await using process = this.#start("recover", ...args);
    return `${(await process.ended).code}: ${process.output()}`;
  }

  /** Starts the nodes, and commits the table `rehearsed`, which the original lacks. */
  async serve(): Promise<void> {
    this.#serving = this.#start("serve");
    await this.#until("it commits", () => this.query("create table if not exists rehearsed as select 1"));
  }

  /** Returns "rows: ROWS". Uses the clone's own sockets, as the paths that its nodes report lead to the original. */
  query(sql: string): Promise<string> {
    return Promise.any(this.nodes.map(async ({ agent, port }) => {
      using session = await connectPostgres({ address: { socket: `${agent.directory}c/run/.s.PGSQL.${port}` } });
      return `rows: ${(await session.query(sql)).rows}`;
    }));
  }

  /** Waits until the clone's `ctl backup list --json` meets a condition. */
  untilBackups(what: string, holds: (backups: BackupsJson) => unknown): Promise<BackupsJson> {
    const socket = `${this.nodes[0]?.agent.directory}c/api.sock`;
    return this.#until(what, async () => {
      const { code, out, err } = await runMain(["ctl", "--api", socket, "backup", "list", "--json"]);
      assertEquals(code, 0, `${out}${err}${this.#serving?.output()}`);
      assert(holds(JSON.parse(out)), out);
      return JSON.parse(out);
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using serving = this.#serving;
    serving?.signal("SIGKILL");
  }

  /** Runs a pgraft command on each node, with the copied directories mounted over the originals. */
  #start(...args: string[]): ManagedProcess {
    const script = [
      "ip link set lo up",
      this.bootScript,
      ...this.nodes.map(({ agent: { directory } }) => `mount --bind ${directory}c ${directory}`),
      ...this.nodes.map((node) =>
        `${NODE_LAUNCHER} ${PGRAFT_IN_SHELL} ${[...args, ...flagsOfNode(node)].map(quoteShellWord).join(" ")} &`
      ),
      "wait $!",
    ].join("\n");
    // -nimp: new network, IPC, mount and PID namespaces.
    const unshareArgs = ["-nimp", "--kill-child", "--mount-proc", "sh", "-ec", script];
    return startProcess({ name: "the clone", command: "unshare", args: unshareArgs });
  }

  #until<T>(what: string, probe: () => Promise<T | null>): Promise<T> {
    return until(probe, { what: `on the clone, ${what}`, timeoutMs: BACKUP_WAIT_MS, longestPauseMs: 500 });
  }
}
