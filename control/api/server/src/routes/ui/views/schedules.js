// The jobs that run on a schedule, the next one first.
import { html } from '../dom.js';
import { counted, fromNow, utc } from '../format.js';
import { badge, card, command, detail, findings, link, table } from '../parts.js';

export const isAboutSchedules = (finding) => finding.Fault === 'scheduled-run';

export function schedules(page) {
  const jobs = page.data.schedules.filter((job) => page.matchesService(job.Service))
    .map((job) => ({ ...job, name: job.Service, labels: page.services.get(job.Service)?.labels ?? {} }));
  const time = (key) => (job) => job[key] && [fromNow(job[key] / 1e6, page.now), detail(utc(job[key] / 1e6))];
  return [
    findings(page, isAboutSchedules),
    card('Schedules', table('schedules', jobs.sort((a, b) => b.Failed - a.Failed || a.NextRunNano - b.NextRunNano), [
      ['Job', ({ name }) => link('service', name), (job) => job.name],
      ['State', (job) => badge(runState(job))],
      ['Schedule', ({ labels }) => [
        html('code', {}, labels['shoal.schedule'] ?? labels['swarm.cronjob.schedule']),
        detail(labels['shoal.schedule.timezone']),
      ]],
      ['Next run', time('NextRunNano')],
      ['Last run', time('LastRunNano')],
      ['To run it now', ({ name }) => command(`shoal service update --force ${name}`)],
    ], 'None. Give a job the label `shoal.schedule`.')),
  ];
}

function runState({ Running, Failed, Skipped, LastRunNano }) {
  if (Failed) return { tone: 'bad', state: Running ? 'failed, runs again' : 'failed' };
  if (Running) return Skipped > 0 ? { tone: 'warning', state: `${counted(Skipped, 'run')} skipped` } : { tone: 'calm', state: 'running' };
  return LastRunNano ? { tone: 'good', state: 'succeeded' } : { tone: 'idle', state: 'waiting' };
}
