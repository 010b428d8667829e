import { assertEquals, assertRejects } from "@std/assert";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import { watchForCancelledWait } from "./signals.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("cancelling a commit that waits for standbys is not reported as a success", async (t) => {
  const path = await Deno.makeTempFile();
  const sent = { pid: 7, ended: true, waited_for_standbys: false };
  const cancelLogging = (line: string): Promise<unknown> =>
    watchForCancelledWait(path, async () => {
      await Deno.writeTextFile(path, `[7] ${line} due to user request\n`, { append: true });
      return sent;
    });
  try {
    const problem = await assertRejects(
      () => cancelLogging("WARNING:  canceling wait for synchronous replication"),
      Problem,
    );

    await assertWording(t, problem.message);
    assertEquals(await cancelLogging("ERROR:  canceling statement"), sent);
  } finally {
    await Deno.remove(path);
  }
});
