import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { freePorts } from "../../base/mod.ts";
import {
  createDemoDirectory,
  removeDemoDirectory,
  removeStaleDemos,
} from "./directory.ts";
import { processesUsing, processStartTime } from "./processes.ts";

Deno.test("removeStaleDemos() ends what a killed demo left, and leaves the living ones alone", async () => {
  const [own, living, dead] = [
    await createDemoDirectory(),
    await createDemoDirectory(),
    await createDemoDirectory(),
  ];
  const left = new Deno.Command("sleep", { args: ["600"], cwd: dead }).spawn();
  try {
    // The same process id of another beginning is another process.
    await Deno.writeTextFile(join(dead, "demo.pid"), `${Deno.pid} 1\n`);
    assertEquals(processesUsing(dead), [left.pid]);
    const swept = await removeStaleDemos(own);
    assert(swept.includes(dead) && !swept.includes(living));
    await left.status;
    assertEquals(processStartTime(left.pid), null);
    assertEquals((await Deno.stat(living)).isDirectory, true);
  } finally {
    await Promise.all([own, living].map(removeDemoDirectory));
  }
});

Deno.test("freePorts() finds others while some are taken", () => {
  const first = freePorts(15);
  const listeners = first.map((port) =>
    Deno.listen({ hostname: "127.0.0.1", port })
  );
  const second = freePorts(15);
  for (const listener of listeners) listener.close();
  assertEquals(new Set([...first, ...second]).size, 30);
});
