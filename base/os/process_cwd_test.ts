import { assertEquals } from "@std/assert";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { cwdOf } from "./processes.ts";

Deno.test("cwdOf() returns null for a working directory whose name is not UTF-8", () =>
  withTempDirectory(async (cwd) => {
    // Byte 0xFF is invalid in UTF-8. The child closes stdout once it has changed directory.
    const script = String.raw`name=$(printf '\377'); mkdir "$name"; cd "$name"; exec sleep 600 >&-`;
    await using child = new Deno.Command("sh", { args: ["-c", script], cwd, stdout: "piped" }).spawn();

    await child.stdout.pipeTo(new WritableStream());

    assertEquals(cwdOf(child.pid), null);
  }));
