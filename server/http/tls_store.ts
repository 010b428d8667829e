import { type Clock, invariant } from "../../base/mod.ts";
import { checkTls, subjectOf, type TlsUse } from "./certificate_checks.ts";
import { keepFresh } from "./file_watcher.ts";
import {
  certificatesIn,
  readTlsFiles,
  type TlsFiles,
  type TlsMaterial,
} from "./tls_files.ts";
import { tryTls } from "./tls_handshake.ts";

/** The events that a store reports for logging. */
export interface TlsEvents {
  /** New certificates are in use. */
  readonly renewed: (subject: string, expiresAt: Date) => void;
  /** The files are unusable. The current certificates stay in use. */
  readonly failed: (why: string) => void;
  /** The current certificate expires soon or has expired. */
  readonly ending: (subject: string, expiresAt: Date, isOver: boolean) => void;
}

/** Options for {@linkcode openTlsStore}. */
export interface TlsStoreOptions {
  readonly files: TlsFiles;
  readonly use: TlsUse;
  /** Whether clients must present a certificate signed by `files.ca`. */
  readonly asksCallers: boolean;
  readonly clock: Clock;
  readonly events: TlsEvents;
  /**
   * The date.
   *
   * @default {() => new Date()}
   */
  readonly now?: () => Date;
}

/** Certificates that are reloaded when their files change. */
export interface TlsStore {
  readonly asksCallers: boolean;
  current(): TlsMaterial;
  /** Subscribes to changes. Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void;
  /** When the current certificate expires. */
  expiresAt(): Date;
  /** Polls the files now, without waiting for the timer. */
  look(): Promise<void>;
  stop(): Promise<void>;
}

const DAY_MS = 86_400_000;
/** Daily warnings start this long before expiry, but not before the last third of the certificate's lifetime. */
const ENDING_MS = 14 * DAY_MS;
const ENDING_SHARE = 1 / 3;

/**
 * Reads and verifies certificates, then watches their files.
 *
 * @param options The file paths and how the certificate is used.
 * @throws {TlsError} If the certificates are unusable.
 */
export async function openTlsStore(
  options: TlsStoreOptions,
): Promise<TlsStore> {
  const { files, clock, asksCallers, events } = options;
  const now = options.now ?? ((): Date => new Date());
  const initial = await readTlsFiles(files);
  await verifyTls(files, initial, options.use, now());
  const listeners = new Set<() => void>();
  const state: State = {
    material: initial,
    identity: identityOf(initial),
    toldAtMs: -Infinity,
  };
  const tellEnding = (): void => tell(state, events, now());
  tellEnding();
  const renewal = keepFresh({
    clock,
    initial,
    read: async () => {
      tellEnding();
      const found = await readTlsFiles(files);
      if (!isSame(found, state.material)) {
        await verifyTls(files, found, options.use, now());
      }
      return found;
    },
    isSame,
    take: (material) => {
      state.material = material;
      state.identity = identityOf(material);
      state.toldAtMs = -Infinity;
      for (const listener of listeners) listener();
      events.renewed(state.identity.subject, state.identity.expiresAt);
    },
    failed: events.failed,
  });
  return {
    asksCallers,
    current: () => state.material,
    onChange: (listener) => {
      listeners.add(listener);
      return () => void listeners.delete(listener);
    },
    expiresAt: () => state.identity.expiresAt,
    look: renewal.look,
    stop: renewal.stop,
  };
}

/**
 * Checks that peers and clients will accept the certificates.
 *
 * @param files The file paths.
 * @param material The file contents.
 * @param use How the certificate is used.
 * @param now The date.
 * @throws {TlsError} If the certificates would be rejected.
 */
export async function verifyTls(
  files: TlsFiles,
  material: TlsMaterial,
  use: TlsUse,
  now: Date,
): Promise<void> {
  checkTls(files, material, use, now);
  const { ca } = material;
  if (ca !== null) await tryTls(files, { ...material, ca }, use.isCaller);
}

interface State {
  material: TlsMaterial;
  identity: Identity;
  toldAtMs: number;
}

interface Identity {
  readonly subject: string;
  readonly expiresAt: Date;
  /** When the expiry warnings start. */
  readonly endingAtMs: number;
}

function identityOf({ cert }: TlsMaterial): Identity {
  const [own] = certificatesIn(cert);
  invariant(own !== undefined, "what was read holds a certificate");
  const expiresAt = new Date(own.validTo);
  const endMs = expiresAt.getTime();
  const lifeMs = endMs - new Date(own.validFrom).getTime();
  const endingAtMs = endMs - Math.min(ENDING_MS, lifeMs * ENDING_SHARE);
  return { subject: subjectOf(own), expiresAt, endingAtMs };
}

function isSame(a: TlsMaterial, b: TlsMaterial): boolean {
  return a.cert === b.cert && a.key === b.key && a.ca === b.ca;
}

function tell(state: State, { ending }: TlsEvents, now: Date): void {
  const { subject, expiresAt, endingAtMs } = state.identity;
  if (now.getTime() < endingAtMs) return;
  const isOver = expiresAt <= now;
  // Report the expiry itself at once, regardless of the last warning.
  const isNews = isOver && state.toldAtMs < expiresAt.getTime();
  if (!isNews && now.getTime() - state.toldAtMs < DAY_MS) return;
  state.toldAtMs = now.getTime();
  ending(subject, expiresAt, isOver);
}
