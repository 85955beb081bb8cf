// The newest lines of one service, in the order of their times. Each task's lines arrive by themselves.
import { Stream, lines, pieces } from './api.js';

const MAX_LINES = 500;
const OPTIONS = 'stdout=1&stderr=1&follow=1&timestamps=1&details=1&tail=100';
// Streams in Docker's frames.
const STDERR = 2;
const SYSTEM_ERROR = 3;

export let logLines = [];

export const log = new Stream(async (response) => {
  // A stream that begins anew repeats the tail, so its lines replace the earlier ones.
  const sorted = [];
  // Containers with a terminal have one stream, without frames.
  const isRaw = response.headers.get('Content-Type')?.includes('raw-stream');
  for await (const read of isRaw ? lines(response) : frames(response)) {
    const line = isRaw ? parse(read, false) : read;
    sorted.splice(sorted.findLastIndex(({ time }) => time <= line.time) + 1, 0, line);
    if (sorted.length > MAX_LINES) sorted.shift();
    logLines = sorted;
  }
});

// `null`: of no service.
export function followLog(service) {
  const path = service === null ? null : `services/${encodeURIComponent(service)}/logs?${OPTIONS}`;
  if (path !== log.path) logLines = [];
  log.follow(path);
}

async function* frames(response) {
  let rest = new Uint8Array();
  for await (const piece of pieces(response)) {
    const bytes = new Uint8Array(rest.length + piece.length);
    bytes.set(rest);
    bytes.set(piece, rest.length);
    let at = 0;
    // A frame: the stream's number, three zeros, the length, the line.
    while (at + 8 <= bytes.length) {
      const length = new DataView(bytes.buffer, at + 4).getUint32(0);
      if (at + 8 + length > bytes.length) break;
      const line = new TextDecoder().decode(bytes.subarray(at + 8, at + 8 + length));
      if (bytes[at] === SYSTEM_ERROR) throw new Error(line.trim());
      yield parse(line.replace(/\n$/, ''), bytes[at] === STDERR);
      at += 8 + length;
    }
    rest = bytes.slice(at);
  }
}

// A line is `TIME DETAILS TEXT`. Times are in UTC and of one length, so they sort as texts.
function parse(line, isStderr) {
  const [, time, details, text] = /^(\S*) (\S*) ?([^]*)$/.exec(line) ?? [null, '', '', line];
  const task = new URLSearchParams(details.replaceAll(',', '&')).get('com.docker.swarm.task.id') ?? '';
  return { time, task, isStderr, text: text.replace(/\x1b\[[\d;]*m/g, '') };
}
