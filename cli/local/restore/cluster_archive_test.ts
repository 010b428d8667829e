// Before a point-in-time restore, `waitForUpload()` asks the local node whether it has archived the WAL up to then.

import { assertEquals, assertMatch } from "@std/assert";
import type { CtlClient } from "../../ctl/client.ts";
import { CommandFailure, EXIT } from "../../framework/failure.ts";
import { waitForUpload } from "./cluster_archive.ts";

/** The recovery target, at an arbitrary time. */
const TARGET = { kind: "time", atMs: 1000 } as const;
const UPLOAD_INTERVAL_MS = 0;
const NEVER_ABORTED = new AbortController().signal;

/** A client whose requests all end as `respond` does. `waitForUpload()` uses no other method than `call`. */
function fakeClient(respond: () => Promise<unknown>): CtlClient {
  return { call: respond } as unknown as CtlClient;
}

/** Waits for `TARGET` to be archived, and returns what was printed. */
async function outputOfWait(client: CtlClient): Promise<string> {
  const lines: string[] = [];
  await waitForUpload(client, TARGET, UPLOAD_INTERVAL_MS, NEVER_ABORTED, (line) => lines.push(line));
  return lines.join("\n");
}

Deno.test("waitForUpload() warns about unarchived commits if the node does not respond", async () => {
  const client = fakeClient(() => Promise.reject(new CommandFailure("No response", EXIT.failure)));

  const output = await outputOfWait(client);

  assertMatch(output, /^Warning: Could not check WAL archiving/);
});

Deno.test("waitForUpload() prints nothing if the node has archived the recovery target", async () => {
  const client = fakeClient(() => Promise.resolve({ backups: [], archive: { archived_at_ms: TARGET.atMs } }));

  const output = await outputOfWait(client);

  assertEquals(output, "");
});
