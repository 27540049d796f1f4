# Active Record in a process that returns its connection to the pool after each job. The argument names the shape.

require 'active_record'

$stdout.sync = true
ActiveRecord::Base.establish_connection(ENV['DATABASE_URL'])
class Debit < ActiveRecord::Base; end
class Credit < ActiveRecord::Base; end

def log_errors
  yield
rescue ActiveRecord::StatementInvalid => error
  warn error.message
end

def write(shape, token)
  return Debit.insert_all!([{ token: token }]) if shape == 'autocommit'

  Debit.transaction do
    next [Debit, Credit].each { |model| log_errors { model.create!(token: token) } } if shape == 'careless'

    Debit.create!(token: token)
    nested = -> { Credit.transaction(requires_new: true) { Credit.create!(token: token) } }
    shape == 'caught' ? 2.times { log_errors(&nested) } : nested.call
  end
end

$stdin.each_line(chomp: true) do |token|
  write(ARGV[0], token)
  puts 'committed'
rescue StandardError => error
  puts error.class
ensure
  ActiveRecord::Base.clear_active_connections!
end
