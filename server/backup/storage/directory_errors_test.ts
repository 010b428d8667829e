// A failure of the backup directory is either an outage, which is `RepositoryUnavailable` and may pass, or permanent.

import { assert, assertEquals, assertRejects, assertStringIncludes, assertThrows } from "@std/assert";
import { open } from "node:fs/promises";
import { constants } from "node:os";
import { RepositoryUnavailable } from "../../../pg/backup/archive/mod.ts";
import { directoryError, nullIfNotFound } from "./directory_errors.ts";

const MOUNT_POINT = "/mnt";
const MISSING_PATH = `${import.meta.dirname}/missing`;
const PATH_BELOW_A_FILE = `${import.meta.filename}/child`;

// The two APIs throw errors of different shapes.
for (const [api, access] of Object.entries({ "node:fs": open, "Deno": Deno.lstat })) {
  Deno.test(`nullIfNotFound() returns null for a missing file (${api})`, async () => {
    const cause = await assertRejects(() => access(MISSING_PATH));

    assertEquals(nullIfNotFound(cause), null);
  });

  Deno.test(`nullIfNotFound() rethrows any other error (${api})`, async () => {
    const cause = await assertRejects(() => access(PATH_BELOW_A_FILE));

    assertThrows(() => nullIfNotFound(cause));
  });

  Deno.test(`directoryError() treats a missing path as an outage (${api})`, async () => {
    const cause = await assertRejects(() => access(MISSING_PATH));

    const error = directoryError(MOUNT_POINT, cause);

    assertStringIncludes(error.message, "(No such file or directory)");
    assert(error instanceof RepositoryUnavailable);
  });

  Deno.test(`directoryError() treats a file in place of a directory as permanent (${api})`, async () => {
    const cause = await assertRejects(() => access(PATH_BELOW_A_FILE));

    const error = directoryError(MOUNT_POINT, cause);

    assertStringIncludes(error.message, "(Not a directory)");
    assert(!(error instanceof RepositoryUnavailable));
  });
}

/** An error that names its number only in its message, as some of Deno's do. */
function osError(code: keyof typeof constants.errno): Error {
  return new Error(`Failed (os error ${constants.errno[code]}): lstat '/mnt/a'`);
}

Deno.test("directoryError() treats the errors of an unreachable network file system as an outage", () => {
  for (const code of ["EIO", "ENOTCONN", "ESTALE", "ETIMEDOUT"] as const) {
    assert(directoryError(MOUNT_POINT, osError(code)) instanceof RepositoryUnavailable, code);
  }
});

Deno.test("directoryError() treats a full disk as permanent", () => {
  const error = directoryError(MOUNT_POINT, osError("ENOSPC"));

  assert(!(error instanceof RepositoryUnavailable));
});
