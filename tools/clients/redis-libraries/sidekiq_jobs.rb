# frozen_string_literal: true

# Sidekiq's workload: retries, scheduled jobs, and two queues of different priority. run.py
# describes the roles.

require 'sidekiq'
require 'sidekiq/api'

# Sidekiq 6.4 uses calls that the Redis client has deprecated.
Redis.silence_deprecations = true
Sidekiq.logger.level = Logger::WARN
Sidekiq.options[:poll_interval_average] = 1

# Squares a number. Every fiftieth job fails on its first attempt.
class Square
  include Sidekiq::Worker
  sidekiq_retry_in { 1 }

  def perform(number)
    # A job cannot see its own retry count, so a file marks the first attempt.
    if number % 50 == 7 && !File.exist?("failed-#{number}")
      File.write("failed-#{number}", '')
      raise 'planned failure'
    end
    File.write('done', "#{number} #{number * number}\n", mode: 'a')
  end
end

def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)

def produce
  jobs = Integer(ENV.fetch('JOBS'))
  seconds = Float(ENV.fetch('SPREAD_SECONDS'))
  began = now
  jobs.times do |number|
    sleep [0, began + (seconds * number / jobs) - now].max
    job = Square.set(queue: number % 10 == 3 ? 'urgent' : 'default')
    number % 50 == 11 ? job.perform_in(1, number) : job.perform_async(number)
    File.write('acknowledged', "#{number} #{number * number}\n", mode: 'a')
  rescue Redis::BaseError => e
    # The job is not acknowledged, so it may or may not run.
    warn e.full_message
  end
end

def check
  abort 'some jobs are dead' unless Sidekiq::DeadSet.new.size.zero?
  loop do
    stats = Sidekiq::Stats.new
    break if [stats.enqueued, stats.scheduled_size, stats.retry_size].all?(&:zero?)

    sleep 0.1
  end
end

if $PROGRAM_NAME == __FILE__
  case ARGV.first
  when 'produce' then produce
  when 'work' then exec 'sidekiq', '-r', __FILE__, '-c', '8', '-q', 'urgent', '-q', 'default'
  when 'check' then check
  end
end
