import { withCtlReference } from "../../kits/cli/reference_kit.ts";

const page = new URL("../../../docs/reference/ctl.md", import.meta.url);
await Deno.writeTextFile(page, withCtlReference(await Deno.readTextFile(page)));
