import { assertEquals, assertMatch } from "@std/assert";
import type { CtlClient } from "../../ctl/client.ts";
import { CommandFailure, EXIT } from "../../framework/failure.ts";
import { waitForUpload } from "./cluster_archive.ts";

/** Waits until time 1000 is archived, with `call` as the node's API, and returns what was printed. */
async function outputOfWait(call: () => Promise<unknown>): Promise<string> {
  const lines: string[] = [];
  const client = { call } as unknown as CtlClient;
  await waitForUpload(
    client,
    { kind: "time", atMs: 1000 },
    0,
    new AbortController().signal,
    (line) => lines.push(line),
  );
  return lines.join("\n");
}

Deno.test("a restore warns about unarchived commits if the local node does not respond", async () => {
  const output = await outputOfWait(() => Promise.reject(new CommandFailure("No response", EXIT.failure)));
  assertMatch(output, /^Warning: Could not check WAL archiving/);
});

Deno.test("a restore does not warn if the node has archived the recovery target", async () => {
  assertEquals(await outputOfWait(() => Promise.resolve({ backups: [], archive: { archived_at_ms: 1000 } })), "");
});
