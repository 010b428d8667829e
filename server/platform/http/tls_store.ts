import {
  type Clock,
  invariant,
  messageOf,
  type Timer,
} from "../../../base/mod.ts";
import {
  type CertificateUsage,
  checkCertificate,
  parseCertificates,
  readTlsFiles,
  subjectOf,
  testHandshake,
  type TlsFiles,
  type TlsMaterial,
} from "./tls_files.ts";

const DAY_MS = 86_400_000;
/** Daily warnings start this long before expiry, but not before the last third of the certificate's lifetime. */
const EXPIRY_WARNING_MS = 14 * DAY_MS;
const EXPIRY_WARNING_SHARE = 1 / 3;
/** The interval between two polls of the files. */
const FILE_POLL_INTERVAL_MS = 5000;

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
interface TlsEvents {
  /** New certificates are in use. */
  readonly renewed: (subject: string, expiresAt: Date) => void;
  /** The files are unusable. The current certificates stay in use. */
  readonly failed: (why: string) => void;
  /** The current certificate expires soon or has expired. */
  readonly ending: (subject: string, expiresAt: Date, isOver: boolean) => void;
}

/** Options for {@linkcode openTlsStore}. */
interface TlsStoreOptions {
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

/** The options of {@linkcode watchFiles}. */
interface FileWatcherOptions<T> {
  readonly clock: Clock;
  /** The value in use at the start. */
  readonly initial: T;
  /** Reads the files, and checks them. */
  readonly read: () => Promise<T>;
  readonly isSame: (a: T, b: T) => boolean;
  /** Puts a new value into use. */
  readonly take: (value: T) => void;
  /** Called once for each distinct failure. The current value stays in use. */
  readonly failed: (why: string) => void;
}

/** Polls files for changes. */
export interface FileWatcher {
  /** Polls now, without waiting for the timer. */
  poll(): Promise<void>;
  stop(): Promise<void>;
}

interface FileWatcherState<T> {
  readonly options: FileWatcherOptions<T>;
  current: T;
  /** A changed value from the last poll. It is applied when it is read a second time. */
  seen: T | null;
  /** The last failure. It is reported when it occurs a second time. */
  failure: { readonly why: string; isTold: boolean } | null;
  timer: Timer | null;
  polling: Promise<void>;
  isStopped: boolean;
}

/**
 * Polls files every few seconds and applies changes. Files are not replaced atomically, so a new value or a failure
 * counts only when two polls in a row see it.
 *
 * @param options The reader and the callbacks.
 */
export function watchFiles<T>(options: FileWatcherOptions<T>): FileWatcher {
  const state: FileWatcherState<T> = {
    options,
    current: options.initial,
    seen: null,
    failure: null,
    timer: null,
    polling: Promise.resolve(),
    isStopped: false,
  };
  const poll = (): Promise<void> => {
    state.polling = state.polling.then(() => pollOnce(state));
    return state.polling;
  };
  const wait = (): void => {
    if (state.isStopped) return;
    state.timer = options.clock.after(
      FILE_POLL_INTERVAL_MS,
      () => void poll().then(wait),
    );
  };
  wait();
  return {
    poll,
    stop: () => {
      state.isStopped = true;
      state.timer?.cancel();
      return state.polling;
    },
  };
}

async function pollOnce<T>(state: FileWatcherState<T>): Promise<void> {
  const { read, isSame, take } = state.options;
  let found: T;
  try {
    found = await read();
  } catch (error) {
    state.seen = null;
    return noteFailure(state, messageOf(error));
  }
  state.failure = null;
  if (state.isStopped || isSame(found, state.current)) {
    state.seen = null;
    return;
  }
  if (state.seen === null || !isSame(found, state.seen)) {
    state.seen = found;
    return;
  }
  state.seen = null;
  state.current = found;
  take(found);
}

function noteFailure<T>(state: FileWatcherState<T>, why: string): void {
  if (state.failure?.why !== why) {
    state.failure = { why, isTold: false };
    return;
  }
  if (state.failure.isTold) return;
  state.failure.isTold = true;
  state.options.failed(why);
}
