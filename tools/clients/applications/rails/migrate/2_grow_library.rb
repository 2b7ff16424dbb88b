class GrowLibrary < ActiveRecord::Migration[6.1]
  def change
    rename_table :writers, :authors
    rename_column :books, :writer_id, :author_id
    change_column_null :books, :title, false, "Untitled"
    add_index :books, %i[author_id title], unique: true
    create_table(:shelves) { |t| t.string :name }
    add_reference :books, :shelf
    add_foreign_key :books, :shelves, validate: false
    unless BEFORE_7
      create_enum :cover, %w[soft hard]
      add_column :books, :cover, :enum, enum_type: :cover, default: "soft"
    end
    reversible do |direction|
      direction.up { validate_foreign_key :books, :shelves }
    end
  end
end
