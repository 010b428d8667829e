import { assert, assertEquals } from "@std/assert";
import { cwdOf, listPids, pidsIn, readCommandLine, sendSignal } from "./processes.ts";

/** Prints a line, and then waits for input that never comes. */
const SHELL_ARGS = ["-c", "echo; read line"];

interface Shell extends AsyncDisposable {
  readonly pid: number;
  readonly status: Promise<Deno.CommandStatus>;
}

/** Starts a shell that runs until it is disposed of. */
async function startShell({ cwd = "/" } = {}): Promise<Shell> {
  const child = new Deno.Command("sh", { args: SHELL_ARGS, cwd, stdin: "piped", stdout: "piped" }).spawn();
  // Its first output shows that it has started.
  for await (const _ of child.stdout) break;
  return {
    pid: child.pid,
    status: child.status,
    async [Symbol.asyncDispose](): Promise<void> {
      await child.stdin.close();
      await child.status;
    },
  };
}

async function pidOfExitedProcess(): Promise<number> {
  await using shell = await startShell();
  return shell.pid;
}

Deno.test("listPids() includes a running process", async () => {
  await using shell = await startShell();

  assert(listPids().includes(shell.pid));
});

Deno.test("listPids() omits a process that has exited", async () => {
  const pid = await pidOfExitedProcess();

  assert(!listPids().includes(pid));
});

Deno.test("cwdOf() returns the working directory of a process", async () => {
  await using shell = await startShell({ cwd: "/" });

  assertEquals(cwdOf(shell.pid), "/");
});

Deno.test("cwdOf() returns null for a process that has exited", async () => {
  assertEquals(cwdOf(await pidOfExitedProcess()), null);
});

Deno.test("readCommandLine() returns the arguments of a process", async () => {
  await using shell = await startShell();

  const [_program, option, script] = readCommandLine(shell.pid);

  assertEquals([option, script], SHELL_ARGS);
});

Deno.test("readCommandLine() returns nothing for a process that has exited", async () => {
  assertEquals(readCommandLine(await pidOfExitedProcess()), []);
});

Deno.test("sendSignal() signals a process", async () => {
  await using shell = await startShell();

  sendSignal(shell.pid, "SIGKILL");

  const { signal } = await shell.status;
  assertEquals(signal, "SIGKILL");
});

Deno.test("sendSignal() does not throw for a process that has exited", async () => {
  sendSignal(await pidOfExitedProcess(), "SIGCONT");
});

Deno.test("pidsIn() lists the processes that work in a directory, except the caller", async () => {
  await using shell = await startShell({ cwd: Deno.cwd() });

  const pids = pidsIn(Deno.cwd());

  assert(pids.includes(shell.pid));
  assert(!pids.includes(Deno.pid));
});
