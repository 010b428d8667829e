import { assertEquals } from "@std/assert";
import { cwdOf, listPids, pidsIn, readCommandLine, sendSignal } from "./processes.ts";

Deno.test("a process is found while it runs, and is no error after it has exited", async () => {
  await using child = new Deno.Command("sh", {
    args: ["-c", "echo; read line"],
    cwd: "/",
    stdin: "piped",
    stdout: "piped",
  }).spawn();
  const { pid } = child;
  const look = (): unknown[] => [listPids().includes(pid), cwdOf(pid), readCommandLine(pid)[1]];
  for await (const _ of child.stdout) break;
  assertEquals(look(), [true, "/", "-c"]);

  sendSignal(pid, "SIGKILL");
  assertEquals((await child.status).signal, "SIGKILL");
  await child.stdin.close();
  assertEquals(look(), [false, null, undefined]);
  sendSignal(pid, "SIGCONT");
});

Deno.test("a node that was started in the data directory is not among the processes that it ends there", async () => {
  await using child = new Deno.Command("cat", { stdin: "piped" }).spawn();
  const found = pidsIn(Deno.cwd());
  await child.stdin.close();
  assertEquals([found.includes(child.pid), found.includes(Deno.pid)], [true, false]);
});
