import { assertRejects } from "@std/assert";
import { join } from "node:path";
import {
  checkStoreContract,
  createPatientClock,
  makeTargetScript,
} from "../../tests/kits/server/store/mod.ts";
import { createDirectoryStore, createProgramStore } from "./mod.ts";

const EXAMPLE = join(
  import.meta.dirname ?? ".",
  "../../examples/backup-target.sh",
);
const { signal } = new AbortController();

Deno.test("a directory is a backup target", async (t) => {
  const root = await Deno.makeTempDir({ prefix: "pgraft-store-" });
  try {
    await checkStoreContract(
      t,
      createDirectoryStore(root, signal),
      (key) => Deno.writeTextFile(join(root, key), ""),
    );
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});

Deno.test("the example program is a backup target", async (t) => {
  await using script = await makeTargetScript(
    `BACKUP_DIRECTORY="$PWD/objects" exec "${EXAMPLE}" "$@"`,
  );
  const root = join(script.directory, "objects");
  const store = createProgramStore(script.path, signal, createPatientClock());
  await t.step("a storage that is away is not an empty one", async () => {
    await assertRejects(() => store.read("x"), Error, root);
    await assertRejects(() => store.list("a"), Error, root);
  });
  await Deno.mkdir(root);
  await checkStoreContract(
    t,
    store,
    (key) => Deno.writeTextFile(join(root, key), ""),
  );
});
