/**
 * `deno task package bundle|binary|deb|rpm|npm [FOLDER]` builds one form of the program, by default in `dist`.
 * `notice` writes only the list of the work of others in it, for the image.
 *
 * @module
 */
import { join, resolve } from "node:path";
import { buildBinary } from "./binary.ts";
import { buildBundle } from "./bundle.ts";
import { buildDeb } from "./deb.ts";
import { readDependencies, thirdPartyNotices } from "./dependencies.ts";
import { buildNpmPackage } from "./npm.ts";
import { buildRpm } from "./rpm.ts";
import { DIST, printBuilt, stageText } from "./tools.ts";

const [form, folder = DIST] = Deno.args;
if (form === "bundle") await buildBundle(join(resolve(folder), "bundle"));
else if (form === "binary") await buildBinary(join(resolve(folder), "pgraft"));
else if (form === "notice") await stageText(join(folder, "NOTICE"), thirdPartyNotices(await readDependencies()));
else if (form === "deb") await printBuilt(await buildDeb(resolve(folder)));
else if (form === "rpm") await printBuilt(await buildRpm(resolve(folder)));
else if (form === "npm") {
  await printBuilt(await buildNpmPackage(resolve(folder)));
} else {
  await Deno.stderr.write(
    new TextEncoder().encode("Usage: deno task package bundle|binary|deb|rpm|npm|notice [FOLDER]\n"),
  );
  Deno.exitCode = 2;
}
