import { assertEquals, assertRejects, assertStringIncludes, assertThrows } from "@std/assert";
import { open } from "node:fs/promises";
import { constants } from "node:os";
import { RepositoryUnavailable } from "../../../pg/backup/archive/mod.ts";
import { directoryError, nullIfNotFound } from "./directory_errors.ts";

Deno.test("directoryError() classifies and describes the errors of node:fs and Deno alike", async () => {
  for (const call of [open, Deno.lstat]) {
    const missing = await assertRejects(() => call(`${import.meta.dirname}/missing`));
    assertEquals(nullIfNotFound(missing), null);
    assertEquals(directoryError("/mnt", missing) instanceof RepositoryUnavailable, true);
    assertStringIncludes(directoryError("/mnt", missing).message, "(No such file or directory)");

    const belowFile = await assertRejects(() => call(`${import.meta.filename}/child`));
    assertThrows(() => nullIfNotFound(belowFile));
    assertEquals(directoryError("/mnt", belowFile) instanceof RepositoryUnavailable, false);
    assertStringIncludes(directoryError("/mnt", belowFile).message, "(Not a directory)");
  }
});

Deno.test("directoryError() treats the outage of a network file system as transient, but not a full disk", () => {
  const { EIO, ENOSPC, ENOTCONN, ESTALE, ETIMEDOUT } = constants.errno;
  for (const errno of [EIO, ENOTCONN, ESTALE, ETIMEDOUT, ENOSPC]) {
    const error = directoryError("/mnt", new Error(`Failed (os error ${errno}): lstat '/mnt/a'`));
    assertEquals(error instanceof RepositoryUnavailable, errno !== ENOSPC);
  }
});
