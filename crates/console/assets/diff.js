// Differences between texts, line by line.

/**
 * The maximum number of line comparisons for a diff. Beyond that, everything between the first and the last change
 * is treated as changed.
 */
const MOST_COMPARISONS = 4_000_000;

/**
 * Returns the changes that turn the lines `from` into the lines `to`. Each replaces the lines of `from` in the range
 * `start` to `end` (exclusive) with `lines`.
 */
export function changes(from, to) {
  let head = 0;
  while (head < from.length && head < to.length && from[head] === to[head]) head += 1;
  let tail = 0;
  const most = Math.min(from.length, to.length) - head;
  while (tail < most && from[from.length - 1 - tail] === to[to.length - 1 - tail]) tail += 1;
  const [old, now] = [from.slice(head, from.length - tail), to.slice(head, to.length - tail)];
  if (old.length === 0 && now.length === 0) return [];
  if (old.length * now.length > MOST_COMPARISONS) return [{ start: head, end: head + old.length, lines: now }];
  const found = walk(old, now, commonLengths(old, now));
  return found.map(({ start, end, lines }) => ({ start: start + head, end: end + head, lines }));
}

/** Returns the length of the longest common subsequence for every pair of suffixes of the two line lists. */
function commonLengths(old, now) {
  const lengths = Array.from({ length: old.length + 1 }, () => new Uint32Array(now.length + 1));
  for (let i = old.length - 1; i >= 0; i -= 1) {
    for (let j = now.length - 1; j >= 0; j -= 1) {
      lengths[i][j] = old[i] === now[j] ? lengths[i + 1][j + 1] + 1 : Math.max(lengths[i + 1][j], lengths[i][j + 1]);
    }
  }
  return lengths;
}

function walk(old, now, lengths) {
  const found = [];
  let [i, j] = [0, 0];
  let change = null;
  while (i < old.length || j < now.length) {
    if (i < old.length && j < now.length && old[i] === now[j]) {
      change = null;
      i += 1;
      j += 1;
      continue;
    }
    if (!change) {
      change = { start: i, end: i, lines: [] };
      found.push(change);
    }
    if (j === now.length || (i < old.length && lengths[i + 1][j] >= lengths[i][j + 1])) {
      i += 1;
      change.end = i;
    } else {
      change.lines.push(now[j]);
      j += 1;
    }
  }
  return found;
}

/**
 * Returns the difference of two texts as `[mark, line]` pairs: `-` for removed lines, `+` for added ones, a space for
 * up to `context` lines around them, and `…` for omitted lines.
 */
export function diff(from, to, context = 3) {
  const old = from.split('\n');
  const result = [];
  let at = 0;
  for (const { start, end, lines } of changes(old, to.split('\n'))) {
    addContext(result, old, at, start, context, result.length > 0);
    result.push(...old.slice(start, end).map((line) => ['-', line]), ...lines.map((line) => ['+', line]));
    at = end;
  }
  if (result.length === 0) return [];
  const rest = Math.min(old.length, at + context);
  result.push(...old.slice(at, rest).map((line) => [' ', line]));
  if (rest < old.length) result.push(['…', '']);
  return result;
}

/** Adds the unchanged lines between two changes. Only the lines close to a change are shown. */
function addContext(result, old, from, to, context, isBetween) {
  const first = isBetween ? Math.min(to, from + context) : from;
  const last = Math.max(first, to - context);
  result.push(...old.slice(from, first).map((line) => [' ', line]));
  if (last > first) result.push(['…', '']);
  result.push(...old.slice(last, to).map((line) => [' ', line]));
}

/**
 * Merges the changes from `base` to `mine` and from `base` to `theirs`. Returns the merged text, or null if the
 * changes conflict.
 */
export function merge(base, mine, theirs) {
  const lines = base.split('\n');
  const all = [...changes(lines, mine.split('\n')), ...changes(lines, theirs.split('\n'))];
  all.sort((a, b) => a.start - b.start || a.end - b.end);
  const result = [];
  let at = 0;
  let last = null;
  for (const change of all) {
    if (JSON.stringify(last) === JSON.stringify(change)) continue;
    if (last && change.start <= last.end) return null;
    result.push(...lines.slice(at, change.start), ...change.lines);
    at = change.end;
    last = change;
  }
  return [...result, ...lines.slice(at)].join('\n');
}
