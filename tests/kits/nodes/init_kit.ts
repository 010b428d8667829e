import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { allocatePorts } from "../base/ports.ts";
import { saveDocOutput } from "../doc_output.ts";
import { type ManagedProcess, startProcess } from "./process.ts";
import { NODE_LAUNCHER, PGRAFT_IN_SHELL } from "./program.ts";
import { until } from "./until.ts";

/** The directory and ports of a node that `pgraft init` sets up. */
export interface InitMachine {
  readonly directory: string;
  readonly config: string;
  readonly api: string;
  readonly routerPort: string;
  /** The flags for its ports and its OS user. */
  readonly settings: string;
  /** Those, its directory and its address. */
  readonly flags: string;
}

/** A shell with `pgraft` in its path, in a temporary directory. */
export interface InitShell extends AsyncDisposable {
  readonly root: string;
  machine(name: string): InitMachine;
  /** Runs a script, and returns its output. */
  run(script: string, expectedCode?: number): Promise<string>;
  /** Starts a node, which is stopped with its PostgreSQL at the end. */
  serve(machine: InitMachine): ManagedProcess;
  /** Returns an error with the output of a node that has failed; null if none has. */
  failure(): Error | null;
}

function createMachine(directory: string): InitMachine {
  const names = ["api-listen", "router-read-write", "router-read-only", "raft-listen", "postgresql-listen"];
  const ports = allocatePorts(names.length);
  const user = nodeAccount();
  const settings = [
    ...names.map((name, at) => `--${name} 127.0.0.1:${ports[at]}`),
    ...user ? [`--postgresql-os-user ${user.name}`] : [],
    "--bridge-create-extension false",
    "--postgresql-public-socket false",
    "--postgresql-memory 512MB",
  ].join(" ");
  return {
    directory,
    config: join(directory, "pgraft.conf"),
    api: `127.0.0.1:${ports[0]}`,
    routerPort: String(ports[1]),
    settings,
    flags: `--dir ${directory} --address 127.0.0.1 ${settings}`,
  };
}

/** Opens a shell. Its `sudo` only runs the command. */
export async function openInitShell(): Promise<InitShell> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-init-" });
  const cleanup = new AsyncDisposableStack();
  cleanup.defer(() => Deno.remove(root, { recursive: true }));
  await Deno.chmod(root, 0o755);
  for (const [name, program] of Object.entries({ pgraft: PGRAFT_IN_SHELL, sudo: "" })) {
    await Deno.writeTextFile(join(root, name), `#!/bin/sh\nexec ${program} "$@"\n`, { mode: 0o755 });
  }
  const start = (script: string): ManagedProcess =>
    startProcess({
      name: script,
      command: "sh",
      args: ["-ec", script],
      directory: root,
      env: { PATH: `${root}:${Deno.env.get("PATH")}`, NO_COLOR: "1" },
    });
  const run = async (script: string, expectedCode = 0): Promise<string> => {
    await using shell = start(script);
    await until(shell.status, { what: `${script} ends`, timeoutMs: 180_000 });
    const { code } = await shell.ended;
    await saveDocOutput([script], code, shell.output());
    assertEquals(code, expectedCode, shell.output());
    return shell.output();
  };
  const nodes: ManagedProcess[] = [];
  return {
    root,
    failure(): Error | null {
      const failed = nodes.find((node) => node.status()?.success === false);
      return failed ? new Error(`${failed.name}: ${failed.output()}`) : null;
    },
    run,
    machine: (name) => createMachine(join(root, name)),
    serve({ config }): ManagedProcess {
      // It runs after the node is killed, so that a primary does not switch over first.
      cleanup.defer(async () => void await run(`pgraft stop --postgres --config ${config} || true`));
      const node = cleanup.use(start(`exec ${NODE_LAUNCHER} pgraft serve --config ${config}`));
      nodes.push(node);
      return node;
    },
    [Symbol.asyncDispose]: () => cleanup.disposeAsync(),
  };
}

/** Finds the join tokens in a command's output. */
export function joinTokensIn(output: string): string[] {
  return output.match(/pgraft_join_[^\s"']+/g) ?? [];
}
