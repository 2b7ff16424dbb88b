class CreateLibrary < ActiveRecord::Migration[6.1]
  def change
    enable_extension "pgcrypto"
    create_table :writers, comment: "People" do |t|
      t.string :email, null: false, comment: "Unique in any case"
      t.references :mentor, foreign_key: { to_table: :writers, on_delete: :nullify }
      t.index "lower(email)", unique: true, name: "one_email"
      t.timestamps
    end
    create_table :books, id: :uuid do |t|
      t.references :writer, null: false, foreign_key: { on_delete: :cascade }
      t.string :title, limit: 80, index: { opclass: :varchar_pattern_ops }
      t.integer :state, null: false, default: 0
      t.decimal :price, precision: 8, scale: 2, default: "9.99"
      t.text :tags, array: true, default: []
      t.jsonb :details, default: {}
      t.interval :loan
      t.integer :lock_version
      t.index %i[state price], order: { price: :desc }, where: "price > 0"
      t.check_constraint "price >= 0", name: "has_price"
    end
  end
end
