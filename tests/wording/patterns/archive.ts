/** Messages about the WAL archive. */
export const ARCHIVE = {
  abandonedTimeline: (timeline: string): RegExp => new RegExp(`the abandoned timeline ${timeline} up to`),
  abandonedTimelines: /abandoned timeline .* --time (\S+) or --timeline (\d+) /g,
  aheadOfSurvivor: /has the commits up to .*(is ahead of|do not know).*pgraft restore.*--skip-archive/s,
  anythingSkipped: /continues without/,
  backlogExceeded: /Not healthy[^]*has a gap .* max_backlog/,
  chooseArchive: (archive: string | undefined): RegExp => new RegExp(`with --archive:[^]*archive ${archive}: `),
  claim: (archive: string | undefined): string => `claim on archive ${archive}`,
  claimLost: /no base backup.*lost its claim/,
  commitsSkipped: /continues without those commits/,
  continuedElsewhere: /has continued in archive/,
  continuedIn: (archive: string | undefined): RegExp =>
    new RegExp(`has continued in archive ${archive}.*--skip-archive`),
  failing: "WAL is not archived",
  formerPrimaryFileRefused: /refuses a file of the former primary/,
  gap: /has a gap/,
  gapListed: "Gap after",
  lastWalNotArchived: /The last WAL was not archived/,
  repositoryFull: /WAL is not archived.*No space left.*backup\s+delete/s,
  several: /several archives/,
  severalListed: (first: string | undefined, second: string | undefined): RegExp =>
    new RegExp(`several archives.*--archive.*${first}.*${second}`, "s"),
  stillGrowing: /^1: [^]*The archive grows/,
  watching: /Watching the archive/,
  unreadable: /can't be read .*--skip-archive/,
  walFetched: /taking it from the archive/,
  walFetchedAfterRewind: /Rewound to[^]*taking it from the archive/,
};
