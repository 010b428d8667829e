// If a commit is cancelled while it waits for standbys, its client sees a success, although a failover could still lose
// it. Only PostgreSQL's log reveals this.

import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import { watchForCancelledWait } from "./signals.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** What the cancellation itself returns. PostgreSQL's log has the same PID, as "[7]". */
const CANCEL_RESULT = { pid: 7, ended: true, waited_for_standbys: false };

/** Calls `watchForCancelledWait()` around a cancellation, during which PostgreSQL logs `loggedNow`. */
async function cancelSession(
  { loggedBefore = "", loggedNow }: { loggedBefore?: string; loggedNow: string },
): Promise<unknown> {
  const serverLog = await Deno.makeTempFile();
  try {
    await Deno.writeTextFile(serverLog, loggedBefore);
    return await watchForCancelledWait(serverLog, async () => {
      await Deno.writeTextFile(serverLog, loggedNow, { append: true });
      return CANCEL_RESULT;
    });
  } finally {
    await Deno.remove(serverLog);
  }
}

const CANCELLED_WAIT = "[7] WARNING:  canceling wait for synchronous replication due to user request\n";
const CANCELLED_STATEMENT = "[7] ERROR:  canceling statement due to user request\n";

Deno.test("cancelling a commit that waits for standbys is not reported as a success", async (t) => {
  const problem = await assertRejects(() => cancelSession({ loggedNow: CANCELLED_WAIT }), Problem);

  assertStringIncludes(problem.message, "A failover can lose that commit");
  await assertWording(t, problem.message);
});

Deno.test("cancelling a statement succeeds, even if a wait for standbys was cancelled earlier", async () => {
  const result = await cancelSession({ loggedBefore: CANCELLED_WAIT, loggedNow: CANCELLED_STATEMENT });

  assertEquals(result, CANCEL_RESULT);
});
