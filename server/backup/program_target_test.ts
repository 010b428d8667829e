import { assert, assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { pollUntil, readCommandLine, readTextFileIfExists, sendSignal, systemClock } from "../../base/mod.ts";
import { createPatientClock, makeTargetScript, type TargetScript } from "../../tests/kits/server/store/mod.ts";
import { createProgramStore } from "./program_target.ts";

const { signal } = new AbortController();
const POLLING = { clock: systemClock(), timeoutMs: 120_000, everyMs: 10 };

async function pidOfChild({ directory }: TargetScript): Promise<number> {
  const pid = await pollUntil(async () => Number(await readTextFileIfExists(join(directory, "pid"))) || null, POLLING);
  assert(pid !== null);
  return pid;
}

Deno.test("a program's failure is never taken for a result", async () => {
  for (
    const [text, call, expected] of [
      ["echo half; printf 'first\\nlast\\n' >&2; exit 1", "read", 'get (exit code 1, "last")'],
      ["echo half; kill -9 $$", "read", "exit code 137"],
      ["cat /dev/zero", "read", "prints too much"],
      ["head -c 300000 /dev/zero >&2; exit 2", "remove", "exit code 2"],
      ["exit 199", "list", "exit code 199"],
      ["echo a/x", "list", "without its folder"],
    ] as const
  ) {
    await using script = await makeTargetScript(text);
    const store = createProgramStore(script.path, signal, createPatientClock());
    await assertRejects(() => store[call]("a"), Error, expected);
  }
  const missing = createProgramStore("/no/such", signal, createPatientClock());
  await assertRejects(() => missing.read("a"), Error, "exit code 127");
});

Deno.test("put starts with the whole object in a file that has no name left", async () => {
  await using script = await makeTargetScript(`[ "$(stat -L -c '%s %h' /dev/stdin)" = "300000 0" ]`);
  const store = createProgramStore(script.path, signal, createPatientClock());
  assertEquals(await store.create("a", new Uint8Array(300_000)), "created");
});

for (const end of ["does not end in time", "is aborted"]) {
  Deno.test(`a call that ${end} is killed with its children`, async () => {
    await using script = await makeTargetScript("sleep 900 & echo $! >pid; wait");
    const [clock, stop] = [createPatientClock(), new AbortController()];
    const store = createProgramStore(script.path, stop.signal, clock);
    const failed = assertRejects(() => store.list("a"), Error, end);
    const pid = await pidOfChild(script);
    if (end === "is aborted") stop.abort(new Error(end));
    else clock.expire(60_000);
    await failed;
    assert(await pollUntil(() => !readCommandLine(pid)[0] || null, POLLING));
  });
}

Deno.test("a child that keeps stderr open delays no call", async () => {
  await using script = await makeTargetScript("sleep 900 >/dev/null & echo $! >pid; echo x");
  const store = createProgramStore(script.path, signal, createPatientClock());
  const names = await store.list("a");
  sendSignal(await pidOfChild(script), "SIGKILL");
  assertEquals(names, ["x"]);
});
