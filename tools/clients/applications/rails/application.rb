# Runs the task that the argument names, as `rails db:…` would. libpq's variables name the server.
require "logger"
require "active_record"
require "active_record/fixtures"

ActiveRecord::Base.establish_connection(adapter: "postgresql", database: ENV.fetch("PGDATABASE"))
ActiveRecord::Migration.verbose = false
# Debian 12 has Rails 6.1.
BEFORE_7 = ActiveRecord::VERSION::MAJOR < 7

class Author < ActiveRecord::Base
  has_many :books
  belongs_to :mentor, class_name: "Author", optional: true
  validates :email, uniqueness: { case_sensitive: false }
end

class Book < ActiveRecord::Base
  belongs_to :author, touch: true
  STATES = { draft: 0, published: 1 }.freeze
  BEFORE_7 ? enum(state: STATES) : enum(:state, STATES)
end

class Shelf < ActiveRecord::Base; end

def rejected
  yield
rescue ActiveRecord::ActiveRecordError => e
  p e.class
end

def use
  ActiveRecord::FixtureSet.create_fixtures(".", %w[shelves])
  p Shelf.create!(name: "second").id
  ann = Author.create!(email: "ann@example.com")
  bob = Author.create!(email: "bob@example.com", mentor: ann)
  book = ann.books.create!(title: "Stones", tags: %w[a b], details: { pages: 3 }, loan: 2.weeks)
  book.with_lock { book.published! }
  Book.upsert_all([{ author_id: bob.id, title: "Sand", price: 1 }], unique_by: %i[author_id title])
  p book.reload.attributes.except("id")
  p Author.eager_load(:books).order(:id).limit(5).map { |it| [it.email, it.books.map(&:title)] }
  p Book.joins(:author).group(:email).order(:email).sum(:price), Book.published.count, Author.last.id
  rejected { Author.create!(email: "ANN@example.com") }
  rejected { Author.new(email: "ANN@example.com").save!(validate: false) }
  rejected { book.update_column(:shelf_id, 99) }
  rejected { book.update_column(:price, -1) }
  ann.delete
  p Book.pluck(:title), bob.reload.mentor_id
  ActiveRecord::Base.connection.truncate_tables("books", "authors", "shelves")
end

migrations = ActiveRecord::MigrationContext.new("migrate", *(ActiveRecord::SchemaMigration if BEFORE_7))
case ARGV.first
when "migrate" then migrations.migrate
when "rollback" then migrations.migrate(0)
when "use" then use
when "load" then load "schema.rb"
when "dump"
  source = BEFORE_7 ? ActiveRecord::Base.connection : ActiveRecord::Base.connection_pool
  File.open("schema.rb", "w") { |it| ActiveRecord::SchemaDumper.dump(source, it) }
  puts File.read("schema.rb")
end
p migrations.current_version, ActiveRecord::Base.connection.tables.sort
