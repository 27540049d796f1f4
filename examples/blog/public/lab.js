// What the lab measures, as pictures. Asks once a second, and draws everything anew.
const at = id => document.getElementById(id);
const round = rate => (rate < 10 ? rate.toFixed(1).replace('.0', '') : Math.round(rate).toLocaleString('en-US'));
const colorOf = index => `var(--s${index % 5})`;
/** Rates of single seconds jump; these are means of some. */
const RECENT = 5;
const WIDTH = 600;

let asked = false;

async function ask(path, init) {
  const answer = await fetch(path, init);
  if (answer.ok) draw(await answer.json());
}

function mean(samples, of) {
  const recent = samples.slice(-RECENT);
  return recent.reduce((sum, sample) => sum + of(sample), 0) / Math.max(1, recent.length);
}

function draw(state) {
  const { samples, members, visitors, times, p50Ms, notes, busy } = state;
  const ids = members.map(({ id }) => id).sort((a, b) => a.localeCompare(b, 'en', { numeric: true }));
  const servers = ids.map((id, i) => {
    const member = members.find(each => each.id === id);
    return { ...member, color: colorOf(i), reads: mean(samples, sample => sample.reads[id] ?? 0) };
  });
  const writes = mean(samples, sample => sample.writes);
  const total = servers.reduce((sum, { reads }) => sum + reads, 0);
  at('now').textContent =
    `${visitors} readers · ${round(total)} reads and ${round(writes)} writes a second · a page takes ${round(p50Ms)} ms`;
  at('times').textContent = `${times} × the readers`;
  if (document.activeElement !== at('crowd')) at('crowd').value = Math.log2(times);
  for (const button of document.querySelectorAll('[data-do]')) button.disabled = busy !== null;
  for (const box of document.querySelectorAll('[data-switch]')) box.checked = state[box.dataset.switch];
  drawServers(servers, writes);
  drawReads(samples, ids);
  drawWrites(samples);
  at('notes').replaceChildren(
    ...notes.slice(-3).map(({ atMs, text }) => {
      const line = document.createElement('li');
      line.textContent = `${new Date(atMs).toLocaleTimeString('en-GB')}  ${text}`;
      return line;
    }),
  );
  const stale = samples.reduce((sum, sample) => sum + sample.stale, 0);
  at('stale').textContent = stale;
  at('stale').className = stale > 0 ? 'some' : '';
  answer(servers, writes, total, stale, state);
}

function drawServers(servers, writes) {
  const most = Math.max(1, ...servers.map(({ reads }) => reads));
  at('servers').replaceChildren(
    ...servers.map(({ id, role, state, color, reads }) => {
      const isPrimary = role === 'primary';
      const column = document.createElement('div');
      column.className = state === 'running' ? 'server' : 'server away';
      column.style.setProperty('--color', color);
      const part = (tag, className, text) => {
        const element = document.createElement(tag);
        element.className = className;
        element.textContent = text;
        return element;
      };
      const bar = part('i', '', '');
      bar.style.height = `${(reads / most) * 84}px`;
      const name = part('div', 'name', '');
      name.append(part('b', '', id), part('small', '', ` ${state !== 'running' ? state : role}`));
      column.append(part('b', '', round(reads)), part('small', '', 'reads/s'), bar, name);
      column.append(
        part('small', isPrimary ? 'writes' : '', isPrimary ? `all ${round(writes)} writes/s` : 'no writes'),
      );
      return column;
    }),
  );
}

/** The reads of all servers on top of each other. */
function drawReads(samples, ids) {
  const heights = samples.map(({ reads }) => ids.reduce((sum, id) => sum + (reads[id] ?? 0), 0));
  const most = Math.max(1, ...heights);
  const below = samples.map(() => 0);
  const areas = ids.map((id, i) => {
    const low = below.map((value, x) => point(x, value, most, 120, samples.length));
    for (const [x, { reads }] of samples.entries()) below[x] += reads[id] ?? 0;
    const high = below.map((value, x) => point(x, value, most, 120, samples.length));
    return `<polygon points="${[...high, ...low.reverse()].join(' ')}" fill="${colorOf(i)}" fill-opacity="0.85"/>`;
  });
  at('reads').innerHTML = areas.join('');
}

function drawWrites(samples) {
  const most = Math.max(10, ...samples.map(({ writes }) => writes));
  const points = samples.map(({ writes }, x) => point(x, writes, most, 44, samples.length));
  at('writes').innerHTML =
    `<polyline points="${points.join(' ')}" fill="none" stroke="var(--writes)" stroke-width="2" vector-effect="non-scaling-stroke"/>`;
}

/** The newest is at the right edge. */
function point(x, value, most, height, count) {
  return `${(WIDTH - ((count - 1 - x) * WIDTH) / 59).toFixed(1)},${(height - (value / most) * (height - 4)).toFixed(1)}`;
}

function answer(servers, writes, total, stale, { eventual, late }) {
  const primary = servers.find(({ role }) => role === 'primary');
  const replicas = servers.filter(({ role }) => role === 'replica');
  const share = total === 0 ? 0 : Math.round((replicas.reduce((sum, { reads }) => sum + reads, 0) / total) * 100);
  at('answer-where').textContent = primary
    ? `All ${round(writes)} writes a second go to ${primary.id}, the primary. ${share} % of the reads are answered by replicas.`
    : 'There is no primary at the moment. Writes wait for the next one, and replicas go on with the reads.';
  const each = replicas.length === 0 ? 0 : total / replicas.length;
  at('answer-double').textContent =
    `A replica. Now ${replicas.length} of them answer about ${round(each)} reads a second each; with one more it would be ${round(total / (replicas.length + 1))}. ` +
    'The writes stay where they are: each replica has to repeat all of them.';
  at('answer-stale').textContent = eventual
    ? `The read went to a replica that did not have the letter yet. That has happened ${stale} times in the last minute${late ? '' : '. It happens more often when replicas are late'}.`
    : 'The read went to a replica that did not have the letter yet. Here it does not happen: a read waits for a replica that is fresh enough, or goes to the primary. Tick both boxes to see it happen.';
}

for (const button of document.querySelectorAll('[data-do]'))
  button.addEventListener('click', () => ask(`/lab/${button.dataset.do}`, { method: 'POST' }));
for (const box of document.querySelectorAll('[data-switch]'))
  box.addEventListener('change', () =>
    ask(`/lab/${box.dataset.switch}/${box.checked ? 'on' : 'off'}`, { method: 'POST' }),
  );
at('crowd').addEventListener('change', () => ask(`/lab/crowd/${2 ** at('crowd').value}`, { method: 'POST' }));

setInterval(async () => {
  if (asked) return;
  asked = true;
  await ask('/lab/state').catch(() => (at('now').textContent = 'The lab has ended.'));
  asked = false;
}, 1000);
