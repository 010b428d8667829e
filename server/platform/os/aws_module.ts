import { IS_SOURCE, messageOf, readTextFileIfExists, sideModuleUrl } from "../../../base/mod.ts";
import { logAtDebug } from "../observe/logger.ts";

let loaded: unknown = null;

/** Loads AWS's credential library. Its address is computed, so that the bundler leaves it out of the program. */
export async function importAwsModule<Exports>(): Promise<Exports> {
  try {
    return (loaded ??= await import(sideModuleUrl("aws.js"))) as Exports;
  } catch (error) {
    throw new Error(
      `AWS's credential library can't be loaded (${messageOf(error)}): ` +
        "set s3_credentials_file in [backup], or start pgraft as its own user",
    );
  }
}

/**
 * Run from source, the library is in root's cache, which the next user can't read. So where AWS may give a role, it is
 * loaded before root is dropped. A failure is reported when the library is needed.
 */
export async function keepAwsModuleLoadable(): Promise<void> {
  if (!IS_SOURCE) return;
  // The request signer is in that cache too, and an S3 repository can be set up at any time.
  await import("aws4fetch");
  const hasVariable = Object.keys(Deno.env.toObject()).some((name) =>
    /^AWS_(WEB|CONTAINER|EC2_METADATA_SERVICE)_/.test(name)
  );
  const hardware = await readTextFileIfExists("/sys/class/dmi/id/modalias").catch(() => null);
  if (hasVariable || /amazon/i.test(hardware ?? "")) {
    await importAwsModule().catch(logAtDebug("The module for AWS's roles was not loaded ahead"));
  }
}
