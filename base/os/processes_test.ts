import { assertEquals } from "@std/assert";
import { cwdOf, listPids, pidsIn, readCommandLine, sendSignal } from "./processes.ts";

Deno.test("the process helpers find a running process, and tolerate one that has exited", async () => {
  await using child = new Deno.Command("sh", {
    args: ["-c", "echo; read line"],
    cwd: "/",
    stdin: "piped",
    stdout: "piped",
  }).spawn();
  const { pid } = child;
  const inspect = (): unknown[] => {
    const [_program, firstArgument] = readCommandLine(pid);
    return [listPids().includes(pid), cwdOf(pid), firstArgument];
  };
  // The shell's first output shows that it has started.
  for await (const _ of child.stdout) break;
  assertEquals(inspect(), [true, "/", "-c"]);

  sendSignal(pid, "SIGKILL");
  assertEquals((await child.status).signal, "SIGKILL");
  await child.stdin.close();
  assertEquals(inspect(), [false, null, undefined]);
  // Signaling a process that has exited must not throw.
  sendSignal(pid, "SIGCONT");
});

Deno.test("pidsIn() lists the processes that work in a directory, except the caller", async () => {
  await using child = new Deno.Command("cat", { stdin: "piped" }).spawn();
  const found = pidsIn(Deno.cwd());

  await child.stdin.close();

  assertEquals([found.includes(child.pid), found.includes(Deno.pid)], [true, false]);
});
