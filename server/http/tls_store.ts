import { type Clock, invariant } from "../../base/mod.ts";
import {
  type CertificateUsage,
  checkCertificate,
  subjectOf,
} from "./certificate_checks.ts";
import { watchFiles } from "./file_watcher.ts";
import {
  parseCertificates,
  readTlsFiles,
  type TlsFiles,
  type TlsMaterial,
} from "./tls_files.ts";
import { testHandshake } from "./tls_handshake.ts";

/** The certificate, key and CAs, as PEM. */
export interface TlsIdentity {
  /** The certificate chain. */
  readonly cert: string;
  readonly key: string;
  /** The CAs that sign client certificates; null if none are configured. */
  readonly ca: string | null;
}

/** Provides a listener's certificates. */
export interface TlsSource {
  /** The certificates in use. */
  current(): TlsIdentity;
  /** Subscribes to changes. Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void;
  /** Whether clients must present a certificate signed by one of the CAs. */
  readonly asksCallers: boolean;
}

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
  readonly use: CertificateUsage;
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
  poll(): Promise<void>;
  stop(): Promise<void>;
}

const DAY_MS = 86_400_000;
/** Daily warnings start this long before expiry, but not before the last third of the certificate's lifetime. */
const EXPIRY_WARNING_MS = 14 * DAY_MS;
const EXPIRY_WARNING_SHARE = 1 / 3;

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
  const state: TlsStoreState = {
    material: initial,
    identity: certificateInfoOf(initial),
    warnedAtMs: -Infinity,
  };
  const tellEnding = (): void => warnIfExpiring(state, events, now());
  tellEnding();
  const renewal = watchFiles({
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
      state.identity = certificateInfoOf(material);
      state.warnedAtMs = -Infinity;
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
    poll: renewal.poll,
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
  use: CertificateUsage,
  now: Date,
): Promise<void> {
  checkCertificate(files, material, use, now);
  const { ca } = material;
  if (ca !== null) {
    await testHandshake(files, { ...material, ca }, use.isCaller);
  }
}

interface TlsStoreState {
  material: TlsMaterial;
  identity: CertificateInfo;
  warnedAtMs: number;
}

interface CertificateInfo {
  readonly subject: string;
  readonly expiresAt: Date;
  /** When the expiry warnings start. */
  readonly endingAtMs: number;
}

function certificateInfoOf({ cert }: TlsMaterial): CertificateInfo {
  const [own] = parseCertificates(cert);
  invariant(own !== undefined, "what was read holds a certificate");
  const expiresAt = new Date(own.validTo);
  const endMs = expiresAt.getTime();
  const lifeMs = endMs - new Date(own.validFrom).getTime();
  const endingAtMs = endMs -
    Math.min(EXPIRY_WARNING_MS, lifeMs * EXPIRY_WARNING_SHARE);
  return { subject: subjectOf(own), expiresAt, endingAtMs };
}

function isSame(a: TlsMaterial, b: TlsMaterial): boolean {
  return a.cert === b.cert && a.key === b.key && a.ca === b.ca;
}

function warnIfExpiring(
  state: TlsStoreState,
  { ending }: TlsEvents,
  now: Date,
): void {
  const { subject, expiresAt, endingAtMs } = state.identity;
  if (now.getTime() < endingAtMs) return;
  const isOver = expiresAt <= now;
  // Report the expiry itself at once, regardless of the last warning.
  const isNews = isOver && state.warnedAtMs < expiresAt.getTime();
  if (!isNews && now.getTime() - state.warnedAtMs < DAY_MS) return;
  state.warnedAtMs = now.getTime();
  ending(subject, expiresAt, isOver);
}
