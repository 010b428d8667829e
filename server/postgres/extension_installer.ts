import {
  backoffMs,
  type Clock,
  messageOf,
  type Timer,
} from "../../base/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import { EXTENSION_VERSION } from "../../pg/sql/mod.ts";
import { logger } from "../observe/mod.ts";
import {
  installExtension,
  installFilesForInstance,
} from "./extension_install.ts";

/** The control database. */
export const CONTROL_DATABASE = "postgres";

/** The delay after a primary opens, so that clients are served first. */
const DELAY_MS = 300;
/** The retry delay. It doubles with each failure. */
const RETRY = { firstMs: 1000, maxMs: 60_000 };

const LOG = logger("extension");

/** Options of {@linkcode startExtensionInstaller}. */
export interface ExtensionInstallerOptions {
  readonly instance: Instance;
  readonly clock: Clock;
  /** The epoch in which this node is the open primary; 0 while it is not. */
  primaryEpoch(): number;
}

/** Keeps the extension installed and up to date in the control database. */
export interface ExtensionInstaller {
  /** Called when the primary may have changed. */
  groupChanged(): void;
  /** Called when the server responds, so that the extension's files can be installed. */
  serverSeen(): void;
  stop(): Promise<void>;
}

/** Starts the installer, which creates the extension in the control database on each new primary. */
export function startExtensionInstaller(
  options: ExtensionInstallerOptions,
): ExtensionInstaller {
  const { instance, clock, primaryEpoch } = options;
  let doneEpoch = 0;
  let failures = 0;
  let hasFiles = false;
  let timer: Timer | null = null;
  let isStopped = false;
  let work: Promise<void> = Promise.resolve();

  function plan(delayMs: number): void {
    if (timer || isStopped) return;
    timer = clock.after(delayMs, () => {
      timer = null;
      work = work.then(attempt);
    });
  }

  async function attempt(): Promise<void> {
    const epoch = primaryEpoch();
    if (isStopped || epoch === doneEpoch) return;
    try {
      if (epoch === 0) return;
      const { action, form, version, files } = await installExtension(
        instance,
        CONTROL_DATABASE,
      );
      if (action === "standby") {
        throw new Error("The server is still a standby");
      }
      if (action === "created") {
        LOG.info("The extension was created", {
          version,
          form,
          database: CONTROL_DATABASE,
          ...files.kind === "not_writable" ? { why: files.why } : {},
        });
      }
      doneEpoch = epoch;
      failures = 0;
    } catch (error) {
      const reason = messageOf(error);
      LOG.warning("Could not install the extension; retrying", { reason });
      plan(backoffMs(++failures, RETRY));
    }
  }

  return {
    groupChanged: () => {
      const epoch = primaryEpoch();
      if (epoch !== 0 && epoch !== doneEpoch) plan(DELAY_MS);
    },
    serverSeen: () => {
      if (hasFiles || isStopped) return;
      hasFiles = true;
      work = work.then(async () => {
        hasFiles = await tryInstallFiles(instance);
      });
    },
    async stop(): Promise<void> {
      isStopped = true;
      timer?.cancel();
      await work;
    },
  };
}

/** Installs the files. Returns false if a retry is needed. */
async function tryInstallFiles(instance: Instance): Promise<boolean> {
  try {
    const { kind, directory, version } = await installFilesForInstance(
      instance,
    );
    if (kind === "not_writable") {
      const way = `as root, run pgraft ctl extension files ${directory}`;
      if (version === null) {
        LOG.info(
          `The functions are made as plain SQL: this node may not put the extension's files in place; ${way}`,
        );
      } else {
        LOG.warning(
          `The extension's files are of version ${version}, and this node may not replace them by those of ${EXTENSION_VERSION}; ${way}`,
        );
      }
    }
    return true;
  } catch (error) {
    LOG.debug("Could not install the extension's files yet", {
      reason: messageOf(error),
    });
    return false;
  }
}
